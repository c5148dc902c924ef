//! The requests that libraries send to a sentinel, for those that `cargo xtask apps` cannot install.

use dynomite_tests::{Client, Node, Value};

use super::address_in;

pub struct Library {
    name: &'static str,
    /// The first requests of each connection.
    handshake: &'static [&'static str],
    discovery: &'static [&'static str],
    subscriptions: &'static [&'static str],
}

const SETINFO: &str = "CLIENT SETINFO LIB-NAME library";
const ADDRESS: &str = "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster";
const MASTER: &str = "SENTINEL MASTER mymaster";
const SENTINELS: &str = "SENTINEL SENTINELS mymaster";
const SLAVES: &str = "SENTINEL SLAVES mymaster";
const REPLICAS: &str = "SENTINEL REPLICAS mymaster";

pub const LIBRARIES: &[Library] = &[
    Library {
        name: "Jedis 5.2",
        handshake: &[SETINFO],
        discovery: &[ADDRESS],
        subscriptions: &["SUBSCRIBE +switch-master"],
    },
    Library {
        name: "Lettuce 6.3",
        handshake: &["HELLO 3", SETINFO],
        discovery: &[MASTER, REPLICAS],
        subscriptions: &["PSUBSCRIBE *"],
    },
    Library {
        name: "Redisson 3.52",
        handshake: &["PING"],
        discovery: &[ADDRESS, SLAVES, SENTINELS],
        subscriptions: &[],
    },
    Library {
        name: "StackExchange.Redis 2.8",
        handshake: &["SENTINEL MASTERS", "INFO replication", "INFO server", "PING"],
        discovery: &[ADDRESS, REPLICAS, SENTINELS],
        subscriptions: &["SUBSCRIBE +switch-master", "SUBSCRIBE +sentinel"],
    },
    Library { name: "Predis 3.6", handshake: &[], discovery: &[SLAVES, ADDRESS], subscriptions: &[] },
    Library {
        name: "go-redis 9.7",
        handshake: &["HELLO 3", SETINFO],
        discovery: &[ADDRESS, SENTINELS],
        subscriptions: &["SUBSCRIBE +switch-master +replica-reconf-done"],
    },
    Library {
        name: "rueidis 1.0.76",
        handshake: &["HELLO 3", "CLIENT TRACKING ON OPTIN", SETINFO],
        discovery: &[SENTINELS, ADDRESS],
        subscriptions: &[
            "UNSUBSCRIBE +sentinel +slave -sdown +sdown +switch-master +reboot",
            "SUBSCRIBE +sentinel +slave -sdown +sdown +switch-master +reboot",
        ],
    },
];

impl Library {
    fn greet(&self, sentinel: &mut Client) {
        for line in self.handshake {
            let reply = sentinel.ask(line);
            assert!(!reply.is_error(), "{}: {line}: {reply:?}", self.name);
        }
    }

    /// Returns the subscribed connection, or `None` if the library does not listen for events.
    pub fn listen(&self, mut sentinel: Client) -> Option<Client> {
        self.greet(&mut sentinel);
        for line in self.subscriptions {
            let (command, channels) = line.split_once(' ').unwrap();
            sentinel.send(format!("{line}\r\n").as_bytes());
            for channel in channels.split(' ') {
                let words: Vec<_> = sentinel.reply().elements()[..2].iter().map(Value::text).collect();
                assert_eq!(words, [command.to_lowercase().as_str(), channel], "{}", self.name);
            }
        }
        (!self.subscriptions.is_empty()).then_some(sentinel)
    }

    /// Checks that the library finds this master in a cluster of three nodes.
    pub fn check_discovery(&self, mut sentinel: Client, master: &Node) {
        self.greet(&mut sentinel);
        let address = master.address().to_string();
        for &line in self.discovery {
            let reply = sentinel.ask(line);
            let is_expected = match line {
                ADDRESS => reply.elements().iter().map(Value::text).eq(address.split(':')),
                MASTER => address_in(&reply) == address && reply.at("flags").unwrap().text() == "master",
                SENTINELS => reply.elements().iter().filter(|one| address_in(one).ends_with(":26379")).count() == 2,
                _ => reply == Value::Array(Vec::new()),
            };
            assert!(is_expected, "{}: {line}: {reply:?}", self.name);
        }
        assert_eq!(master.client().ask("ROLE").elements()[0].text(), "master");
    }
}
