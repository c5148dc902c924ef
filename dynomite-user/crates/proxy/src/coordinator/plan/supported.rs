//! Refuses commands that cannot work correctly in this cluster, before anything is sent.
//! Owns: the comparison of a command's requirements with the cluster. The command table contains the requirements.

use dynomite_protocol::keys::sort_patterns;
use dynomite_protocol::resp::head::canonical;
use dynomite_protocol::{Needs, Request};

use crate::coordinator::{ClientId, Coordinator};

impl Coordinator {
    /// Returns the reason if a request cannot be served in this cluster.
    pub(crate) fn unsupported_reason(&self, client: ClientId, request: &Request<'_>) -> Option<String> {
        let name = request.command.name;
        let racks = || self.topology.datacenters().iter().map(|datacenter| datacenter.racks.len()).sum::<usize>();
        match request.command.needs {
            Needs::Nothing => None,
            Needs::OneReplica if racks() < 2 || self.has_log() => None,
            Needs::OneReplica => Some(format!(
                "Dynomite: '{name}' compares a cas unique, and each of the key's {} replicas has its own without the log",
                racks()
            )),
            Needs::OneOwner if self.topology.is_alone() || self.patterns_stay(request) => None,
            Needs::OneOwner => Some(format!(
                "Dynomite: the patterns of '{name}' may name keys of other nodes; a hash_tag in the key and in front of the * \
                 keeps them together"
            )),
            Needs::OneNode | Needs::NoReplication if self.topology.is_alone() => None,
            Needs::OneNode => Some(format!("Dynomite: '{name}' names no key, so only a single node serves it")),
            Needs::NoReplication => Some(format!(
                "Dynomite: '{name}' changes an index or a rule that is not replicated, so only a single node serves it"
            )),
            Needs::AllKeys if self.topology.has_single_node_racks() => None,
            Needs::AllKeys => Some(format!("Dynomite: '{name}' would miss the keys of the rack's other nodes")),
            Needs::OneDatabase => {
                let mut options = request.arguments().skip(3).skip_while(|word| !word.eq_ignore_ascii_case(b"db"));
                // The datastore refuses what is no number.
                let is_selected = options.nth(1).and_then(canonical)? == i64::from(self.database_of(client).number());
                match (is_selected, self.settings.databases.first) {
                    (true, 0) => None,
                    (true, _) => {
                        Some(format!("Dynomite: '{name}' with DB would leave the database that is served; omit DB"))
                    }
                    (false, _) => Some(format!("Dynomite: '{name}' to another database is not served")),
                }
            }
            Needs::AnotherNode => Some(format!("Dynomite: '{name}' is for requests between nodes")),
        }
    }

    /// Returns true if all keys that the patterns of a SORT may name have the same owner as its own key.
    fn patterns_stay(&self, request: &Request<'_>) -> bool {
        if self.topology.has_single_node_racks() {
            return true;
        }
        let group = |key| self.settings.partitioner.group_of(key);
        sort_patterns(request.arguments()).all(|pattern| {
            let front = pattern.split(|byte| *byte == b'*').next().unwrap_or_default();
            group(front).is_some_and(|front| request.key.is_some_and(|key| group(key).unwrap_or(key) == front))
        })
    }
}

#[cfg(test)]
mod tests {
    use dynomite_base::Moment;
    use dynomite_protocol::{Decoded, Decoder, Limits, Protocol};
    use dynomite_ring::ConsistencyLevel;

    use crate::coordinator::Requester;
    use crate::coordinator::effects::ClientId;
    use crate::coordinator::plan::route::RouteSettings;
    use crate::coordinator::testing::{Dialogue, Recorder, coordinator};

    /// Sends a line and checks the result.
    #[track_caller]
    fn check(topology: &str, line: &str, expected: &str) {
        let protocol = if line.ends_with('|') { Protocol::Memcache } else { Protocol::Resp };
        let mut coordinator = coordinator(topology, RouteSettings::default());
        coordinator.settings.protocol = protocol;
        coordinator.settings.partitioner.tag = "{}".parse().ok();
        coordinator.connect(ClientId(0), Requester::Client, Moment(0));
        let line = if protocol == Protocol::Resp { format!("{line}\r\n") } else { line.replace('|', "\r\n") };
        let mut decoder = Decoder::new(protocol);
        let Decoded::Request { request, .. } = decoder.decode(line.as_bytes(), &Limits::default()) else {
            panic!("{line}")
        };
        let mut recorder = Recorder::default();
        coordinator.on_request(ClientId(0), &request, Moment(0), &mut recorder);
        assert_eq!(recorder.said.join(" | ").replace("\r\n", "|"), expected, "{line}");
    }

    const CAS: [&str; 4] = ["cas foo 0 0 1 7|x|", "ms foo 1 S1 C7|x|", "md foo q C7|", "ma foo C7 v|"];

    #[test]
    fn a_cas_unique_is_compared_where_there_is_one_replica() {
        for line in CAS {
            check("a/r1:0", line, line.trim_end_matches('|').replace(" q", "").as_str());
        }
        check("a/r1:2147483648 a/r1:4294967295", "cas foo 0 0 1 7|x|", "1:cas foo 0 0 1 7|x");
    }

    #[test]
    fn messages_reach_the_subscribers_of_every_node() {
        for topology in ["a/r1:0", "a/r1:0 a/r2:0 b/x:0"] {
            check(topology, "subscribe c", "private subscribe c");
        }
        check("a/r1:0", "publish c m", "publish c m");
        check("a/r1:0 a/r2:0 b/x:0", "publish c m", "publish c m | 1:publish c m | 2:publish c m");
    }

    #[test]
    fn nothing_is_copied_to_another_database() {
        check("a/r1:0", "copy a b DB 0 replace", "copy a b DB 0 replace");
        let why = "=-ERR Dynomite: 'copy' to another database is not served";
        check("a/r1:0", "copy a b replace db 1", why);
        let mut client = Dialogue::new("a/r1:0", ConsistencyLevel::DcOne);
        client.coordinator.settings.databases.first = 3;
        assert!(client.ask("copy a b db 0").ends_with("omit DB"));
    }

    #[test]
    fn the_form_between_nodes_is_not_for_clients() {
        for topology in ["a/r1:0", "a/r1:0 a/r2:0"] {
            let why = "=-ERR Dynomite: 'dyno_transaction' is for requests between nodes";
            check(topology, "dyno_transaction 2 x a", why);
        }
    }

    #[test]
    fn a_sorts_patterns_must_stay_with_its_key() {
        const TWO_OWNERS: &str = "a/r1:2147483648 a/r1:4294967295";
        for name in ["sort", "sort_ro"] {
            let why = "may name keys of other nodes; a hash_tag in the key and in front of the * keeps them together";
            let refused = format!("=-ERR Dynomite: the patterns of '{name}' {why}");
            for options in
                ["bar by w_*", "bar get # get o_*->f", "{t}l by {u}w_*", "{t}l by {t}w_* get *{t}", "tl by {t}w_*"]
            {
                check(TWO_OWNERS, &format!("{name} {options}"), &refused);
                let line = format!("{name} {options}");
                check("a/r1:0", &line, &line);
                check("a/r1:0 a/r2:0", &line, &line);
            }
            for options in
                ["bar", "bar by nosort get # get x alpha limit 0 1", "{bar}l by {bar}w_*->x get # get {bar}*"]
            {
                let line = format!("{name} {options}");
                check(TWO_OWNERS, &line, &line);
            }
        }
        let refused = "=-ERR Dynomite: the patterns of 'sort store' may name keys of other nodes; a hash_tag in the key and in front of the * keeps them together";
        check(TWO_OWNERS, "sort bar by w_* store bar", refused);
    }

    #[test]
    fn a_cas_unique_is_refused_where_replicas_have_their_own() {
        for line in CAS {
            let name = line.split(' ').next().unwrap_or_default();
            let why = format!("=SERVER_ERROR Dynomite: '{name}' compares a cas unique, and each of the key's");
            check("a/r1:0 a/r2:0 a/r3:0", line, &format!("{why} 3 replicas has its own without the log"));
            check("a/r1:0 b/x:0", line, &format!("{why} 2 replicas has its own without the log"));
        }
        check("a/r1:0 a/r2:0", "cas foo 0 0 1 7 noreply|x|", "=");
        // Reads of the same item and everything else still work.
        check("a/r1:0 a/r2:0", "gets foo|", "gets foo");
        check("a/r1:0 a/r2:0", "ms foo 1 c|x|", "ms foo 1 c|x | 1:ms foo 1 c|x");
    }
}
