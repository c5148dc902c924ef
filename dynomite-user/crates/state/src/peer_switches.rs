//! Which peers an operator has disabled. Pure: the links themselves belong to the workers.

use std::str::FromStr;

/// The commands that are still in force, in their order. `None`: every peer.
#[derive(Clone, Debug, Default)]
pub struct PeerSwitches(Vec<(PeerVerb, Option<String>)>);

impl PeerSwitches {
    pub fn note(&mut self, verb: PeerVerb, name: Option<&str>) {
        if verb == PeerVerb::Reset {
            return;
        }
        // A command for every peer ends all before it.
        self.0.retain(|(_, other)| name.is_some() && other.as_deref() != name);
        if verb == PeerVerb::Down || !self.0.is_empty() {
            self.0.push((verb, name.map(str::to_owned)));
        }
    }

    pub(crate) fn in_force(&self) -> Vec<(PeerVerb, Option<String>)> {
        self.0.clone()
    }
}

/// The action of `/peer/<verb>/<name>`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerVerb {
    /// Send no requests to the peer until `Up`.
    Down,
    /// Ends `Down`. Connections that wait for a retry are made at once.
    Up,
    /// Close the connections to the peer and reconnect.
    Reset,
}

impl FromStr for PeerVerb {
    type Err = ();

    fn from_str(text: &str) -> Result<PeerVerb, ()> {
        match text {
            "down" => Ok(PeerVerb::Down),
            "up" => Ok(PeerVerb::Up),
            "reset" => Ok(PeerVerb::Reset),
            _ => Err(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::PeerVerb::{Down, Reset, Up};
    use super::*;

    fn check(commands: &[(PeerVerb, Option<&str>)], in_force: &[(PeerVerb, Option<&str>)]) {
        let mut switches = PeerSwitches::default();
        commands.iter().for_each(|(verb, name)| switches.note(*verb, *name));
        let expected: Vec<_> = in_force.iter().map(|(verb, name)| (*verb, name.map(str::to_owned))).collect();
        assert_eq!(switches.in_force(), expected, "{commands:?}");
    }

    #[test]
    fn the_last_command_for_a_peer_counts() {
        check(
            &[(Down, Some("a")), (Reset, None), (Down, Some("b")), (Up, Some("a"))],
            &[(Down, Some("b")), (Up, Some("a"))],
        );
        check(&[(Down, Some("a")), (Up, Some("a"))], &[]);
        check(&[(Down, Some("a")), (Up, None)], &[]);
        check(&[(Down, Some("a")), (Down, None), (Up, Some("a"))], &[(Down, None), (Up, Some("a"))]);
    }
}
