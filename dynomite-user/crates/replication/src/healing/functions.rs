//! Copies functions (FUNCTION LOAD) from other nodes. They belong to no key, and every node needs all of them.

use std::collections::BTreeMap;

use dynomite_protocol::resp::dump::portable;

use super::copy::string;
use crate::environment::Environment;
use crate::member_calls::CalledMember;

/// Gives the datastore the functions that most other nodes have. Unless it `deletes`, those of the node that has the most are added:
/// other datastores may have lost theirs as well.
pub fn copy(environment: &dyn Environment, members: &mut [CalledMember], deletes: bool) -> Result<(), String> {
    let dump: [Vec<&[u8]>; 1] = [vec![b"FUNCTION", b"DUMP"]];
    let mut held: BTreeMap<Vec<u8>, usize> = BTreeMap::new();
    let topology = environment.topology();
    for member in members {
        let view = topology.node(member.peer).map_or_default(|node| environment.peer(node));
        if view.is_up && view.is_normal {
            let frames = member.node.ask_many(&dump).map_err(|error| format!("{}: {error}", member.name))?;
            // Older versions of Redis have no functions.
            for frame in frames.into_iter().filter(|frame| frame.starts_with(b"$")) {
                *held.entry(frame).or_default() += 1;
            }
        }
    }
    // Equal libraries may be in another order. Then the longest dump lacks none.
    let most = held.into_iter().max_by_key(|(dump, count)| (if deletes { *count } else { 0 }, dump.len()));
    let Some((most, _)) = most else { return Ok(()) };
    let text = |error: std::io::Error| error.to_string();
    let mut own = environment.datastore().map_err(text)?;
    let frames = own.ask_many(&dump).map_err(text)?;
    if frames.first().is_none_or(|own| *own == most || !own.starts_with(b"$")) {
        return Ok(());
    }
    let Some(payload) = string(&most).map_err(text)? else { return Ok(()) };
    let policy: &[u8] = if deletes { b"FLUSH" } else { b"REPLACE" };
    match own.ask(&[&b"FUNCTION"[..], b"RESTORE", &portable(&payload), policy]) {
        Ok(_) => tracing::info!("the functions of other nodes were copied, because this node had other ones"),
        Err(why) => tracing::warn!("this node may lack functions (FUNCTION LOAD) that others have: {why}"),
    }
    Ok(())
}
