//! `dynomite admin rolling-restart` and `check --wait`: the commands that wait until the whole cluster is healthy.

use std::time::{Duration, Instant};

use super::check;
use super::client::{self, Operator};
use super::status::{self, MemberRow};

const CHECK_PERIOD: Duration = Duration::from_millis(250);
/// A restart ends with an error if the cluster is not healthy after this time.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(300);

/// Returns the members as soon as the cluster is healthy. After `timeout` the error has the problems.
pub async fn until_healthy(host: &str, port: u16, timeout: Duration) -> Result<Vec<MemberRow>, String> {
    let start = Instant::now();
    loop {
        let why = match status::survey(host, port, false).await.map(|members| (check::judge(&members), members)) {
            Ok((check, members)) if check.healthy => return Ok(members),
            Ok((check, _)) => check::text(&check),
            Err(why) => why,
        };
        if start.elapsed() >= timeout {
            return Err(why);
        }
        tokio::time::sleep(CHECK_PERIOD).await;
    }
}

/// Restarts one node after the other, rack by rack. `tell` gets a line for each.
pub async fn restart(host: &str, port: u16, operator: &Operator, mut tell: impl FnMut(&str)) -> Result<(), String> {
    let members =
        until_healthy(host, port, Duration::ZERO).await.map_err(|why| format!("no node was restarted:\n{why}"))?;
    let question = client::question(&["restart".to_owned()])?;
    for (done, member) in members.iter().enumerate() {
        let address = member.address();
        let stopped =
            |why: String| format!("{done} of {} nodes were restarted before {address}:\n{why}", members.len());
        let at = if member.is_asked { host } else { &member.host };
        let answer = client::send(at, port, &question, operator).await.map_err(stopped)?;
        if !answer.is_good() || !client::is_understood(&question, &answer) {
            return Err(stopped(client::refusal(&answer)));
        }
        until_healthy(host, port, RECOVERY_TIMEOUT).await.map_err(stopped)?;
        tell(&format!("{}/{}  {address} is restarted", member.datacenter, member.rack));
    }
    Ok(())
}
