//! How often clients have sent each command, for the stats port.
//! Owns: the names. `/info` has C Dynomite's groups of commands as well, which know nothing of memcached.

use std::collections::BTreeMap;
use std::sync::Arc;

use dynomite_base::Registry;
use dynomite_base::stats::COMMANDS_MAX;
use dynomite_base::stats::render::{Section, Sections};
use dynomite_protocol::{self as protocol, Protocol};

const _: () = assert!(protocol::resp::commands::COMMANDS.len() + protocol::resp::learned::ROWS_MAX <= COMMANDS_MAX);

pub struct CommandCounts {
    pub registry: Arc<Registry>,
    pub protocol: Protocol,
}

impl Sections for CommandCounts {
    fn sections(&self) -> Vec<Section> {
        // Options that make another command of it, such as that of SORT, have rows of their own.
        let mut counts = BTreeMap::<String, u64>::new();
        for command in protocol::commands(self.protocol) {
            *counts.entry(command.full_name()).or_default() += self.registry.commands(command.verb.0);
        }
        let mut section = Section::new("client");
        for (name, count) in counts.into_iter().filter(|(_, count)| *count > 0) {
            section.counter("commands", "requests that datastores answered, by command", count);
            section.labelled("command", name);
        }
        vec![section]
    }
}

#[cfg(test)]
mod tests {
    use dynomite_base::stats::render::StatValue;
    use dynomite_protocol::{memcache, resp};

    use super::*;

    #[track_caller]
    fn check(protocol: Protocol, asked: &[u16], expected: &[(&str, u64)]) {
        let registry = Arc::new(Registry::new(1));
        asked.iter().for_each(|verb| registry.worker(0).count_command(*verb));
        let sections = CommandCounts { registry, protocol }.sections();
        let counts: Vec<(&str, u64)> = sections[0]
            .entries
            .iter()
            .map(|entry| match entry.value {
                StatValue::Counter(count) => (entry.labels[0].1.as_str(), count),
                _ => panic!("no counter: {entry:?}"),
            })
            .collect();
        assert_eq!(counts, expected);
    }

    #[test]
    fn both_protocols_have_their_own_names() {
        let of = |name: &str| resp::commands::find(name.as_bytes()).expect("a command").verb.0;
        let asked = [of("hset"), of("sort"), of("sort store"), of("hset"), of("client id")];
        check(Protocol::Resp, &asked, &[("client|id", 1), ("hset", 2), ("sort", 2)]);
        check(Protocol::Memcache, &[memcache::commands::TOUCH], &[("touch", 1)]);
    }
}
