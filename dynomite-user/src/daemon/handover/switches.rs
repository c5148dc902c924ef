//! Switches that an operator has changed at run time. The process that replaces this one goes on with them.
//! Owns: the environment variable in which that is passed, a line for each switch. Unknown lines are ignored, because the two processes may
//! be different versions of this program.

use std::fmt::Display;
use std::str::FromStr;

use dynomite_base::always;
use dynomite_base::log::Log;
use dynomite_ring::ConsistencyLevel;
use dynomite_state::{PeerVerb, Switches};

use crate::admin::KernelSwitch;
use crate::config::Config;

pub const VARIABLE: &str = "DYNOMITE_SWITCHES";

/// A value that also has an option: it is only kept while the option is as it was.
struct OptionOverride<T> {
    configured: T,
    now: T,
}

impl<T: FromStr + PartialEq + Display> OptionOverride<T> {
    fn parse(text: &str) -> Option<OptionOverride<T>> {
        let (configured, now) = text.split_once(' ')?;
        Some(OptionOverride { configured: configured.parse().ok()?, now: now.parse().ok()? })
    }

    /// Returns the value, unless it is the configured one or the configuration has changed.
    fn under(self, configured: T) -> Option<T> {
        (self.configured == configured && self.now != configured).then_some(self.now)
    }
}

/// Returns the text for the next process. `config`: the configuration in use.
pub fn text(config: &Config, switches: &Switches, log: &Log, is_kernel_off: bool) -> String {
    let mut lines = vec![
        format!("read {} {}", config.read_consistency, switches.read_consistency()),
        format!("timeout-factor {}", switches.timeout_factor()),
        format!("log-level {}", log.level()),
    ];
    lines.extend(switches.chosen_write_consistency().map(|now| match config.write_consistency {
        Some(configured) => format!("write {configured} {now}"),
        None => format!("write-if-unset {now}"),
    }));
    if is_kernel_off {
        lines.push("kernel off".to_owned());
    }
    if !switches.leads() {
        lines.push("leadership off".to_owned());
    }
    for (verb, name) in switches.peer_switches() {
        let verb = if verb == PeerVerb::Down { "down" } else { "up" };
        lines.push(format!("peer {verb} {}", name.unwrap_or_default()));
    }
    lines.join("\n")
}

/// Does again what the operator did in the process before. To be called when the workers run.
pub fn restore(text: &str, config: &Config, switches: &Switches, log: &Log, kernel: &dyn KernelSwitch) {
    for line in text.lines() {
        let Some((name, value)) = line.split_once(' ') else { continue };
        let is_restored = match name {
            "read" => OptionOverride::<ConsistencyLevel>::parse(value)
                .and_then(|kept| kept.under(config.read_consistency))
                .map(|level| switches.set_read_consistency(level)),
            "write" => OptionOverride::<ConsistencyLevel>::parse(value)
                .and_then(|kept| kept.under(config.write_consistency.unwrap_or_default()))
                .map(|level| switches.set_write_consistency(level)),
            "write-if-unset" if config.write_consistency.is_none() => {
                value.parse().ok().map(|level| switches.set_write_consistency(level))
            }
            "timeout-factor" => value
                .parse()
                .ok()
                .filter(|factor| *factor != u64::from(switches.timeout_factor()))
                .map(|factor| switches.set_timeout_factor(factor)),
            "log-level" => value
                .parse()
                .ok()
                .filter(|level| *level != u64::from(log.level()))
                .map(|level| _ = log.set_level(level)),
            "leadership" => (value == "off").then(|| switches.set_leads(false)),
            "kernel" => kernel.switch(false).ok(),
            "peer" => value.split_once(' ').and_then(|(verb, peer)| {
                let peer = Some(peer.to_owned()).filter(|peer| !peer.is_empty());
                verb.parse().ok().map(|verb| switches.command_peers(verb, peer))
            }),
            _ => None,
        };
        if is_restored.is_some() {
            always!("as before the restart: {line}");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use dynomite_ring::NodeState;
    use dynomite_state::{Change, Control};

    use super::*;

    #[derive(Default)]
    struct Kernel(Mutex<Vec<bool>>);

    impl KernelSwitch for Kernel {
        fn describe(&self) -> String {
            String::new()
        }

        fn usage(&self) -> crate::admin::api::KernelUsage {
            crate::admin::api::KernelUsage::default()
        }

        fn missing_interfaces(&self) -> Vec<String> {
            Vec::new()
        }

        fn switch(&self, on: bool) -> Result<(), String> {
            self.0.lock().unwrap().push(on);
            Ok(())
        }
    }

    fn configured(more: &str) -> Config {
        let needed =
            "p:\n  listen: 127.0.0.1:8102\n  dyn_listen: 127.0.0.1:8101\n  tokens: 7\n  servers: [127.0.0.1:22122:1]\n";
        crate::config::check(&format!("{needed}{more}")).expect("valid").config
    }

    fn control(config: &Config) -> Control {
        let (read, write) = (config.read_consistency, config.write_consistency.unwrap_or_default());
        Control::new(read, write, NodeState::Normal)
    }

    #[test]
    fn the_next_process_goes_on_with_what_was_switched() {
        let (config, log, kernel) = (configured(""), Log::detached(), Kernel::default());
        let before = control(&config);
        before.switches.set_read_consistency(ConsistencyLevel::DcSafeQuorum);
        before.switches.set_write_consistency(ConsistencyLevel::DcQuorum);
        before.switches.set_timeout_factor(3);
        before.switches.command_peers(PeerVerb::Down, None);
        before.switches.command_peers(PeerVerb::Up, Some("a".to_owned()));
        let text = text(&config, &before.switches, &log, true) + "\nlater 1\nnothing";

        // The file has changed: an operator wants this level now.
        let edited = configured("  write_consistency: dc_each_safe_quorum\n");
        let (after, peers) = (control(&edited), Arc::new(Mutex::new(Vec::new())));
        let heard = peers.clone();
        after.changes.listen(move |change| {
            if let Change::Peer { verb, name } = change {
                heard.lock().unwrap().push((*verb, name.clone()));
            }
        });
        restore(&text, &edited, &after.switches, &log, &kernel);
        assert_eq!(after.switches.read_consistency(), ConsistencyLevel::DcSafeQuorum);
        assert_eq!(after.switches.write_consistency(), ConsistencyLevel::DcEachSafeQuorum);
        assert_eq!(after.switches.timeout_factor(), 3);
        assert_eq!(*peers.lock().unwrap(), [(PeerVerb::Down, None), (PeerVerb::Up, Some("a".to_owned()))]);
        assert_eq!(
            (after.switches.peer_switches(), &*kernel.0.lock().unwrap()),
            (before.switches.peer_switches(), &vec![false])
        );
    }
}
