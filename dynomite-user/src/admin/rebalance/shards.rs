//! The last step of a rebalance: each member merges its shards that have the same owners.

use super::{Run, log_of};
use crate::admin::api;
use crate::admin::status::MemberRow;

/// A member gets so many orders for one group of shards. Each attempt may hold requests.
const ORDERS_MAX: usize = 6;

impl Run<'_> {
    pub async fn merge_shards(&mut self, members: &[MemberRow]) -> Result<(), String> {
        if !members.iter().all(|member| log_of(member).is_some_and(|log| log.enabled)) {
            return Ok(());
        }
        for member in members {
            self.merge_shards_of(member).await?;
        }
        Ok(())
    }

    async fn merge_shards_of(&mut self, member: &MemberRow) -> Result<(), String> {
        let (mut fewest, mut orders) = (usize::MAX, 0);
        while orders < ORDERS_MAX {
            let reply = self.change(member, &["merge-shards"]).await?;
            let api::ShardMerge { unmerged } = serde_json::from_str(&reply)
                .map_err(|error| format!("{} has sent an invalid reply: {error}", member.address()))?;
            if unmerged == 0 {
                return Ok(());
            }
            orders = if unmerged < fewest { 1 } else { orders + 1 };
            fewest = fewest.min(unmerged);
            self.show(&format!("{} merges shards", member.address()), 0);
            self.until_at_rest(|_| None).await?;
        }
        self.progress.clear();
        Err(format!("{} has not merged its shards; the logs of the nodes say why", member.address()))
    }
}
