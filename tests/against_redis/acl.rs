//! Rights of users, compared with Redis.

use dynomite_protocol::resp::acl::{AclSettings, Users};
use dynomite_protocol::resp::session::{NodeFacts, Session};
use dynomite_tests::samples::SAMPLES;
use dynomite_tests::{Random, Value, random, resp};

/// Returns the answers of both to the same command about users.
struct Both {
    users: Users,
    redis: dynomite_tests::Client,
}

impl Both {
    fn ask(&mut self, words: &[Vec<u8>]) -> (Value, Value) {
        let (frame, mut ours) = (resp::request(words), Vec::new());
        let facts = NodeFacts { has_client: &|_| false, users: &self.users, epoch_micros: 0, mode: "standalone" };
        let mut session = Session::new(1, &Users::default());
        if let Err(error) = super::decode(&frame, |request| _ = session.answer(&request, &facts, &mut ours)) {
            ours = error;
        }
        (Value::parse(&ours).expect("a whole reply").0, self.redis.call(words))
    }
}

const RULES: [&str; 40] = [
    "+@all",
    "-@all",
    "+@read",
    "-@read",
    "+@write",
    "-@write",
    "+@dangerous",
    "-@dangerous",
    "+@admin",
    "-@keyspace",
    "+@hash",
    "-@sortedset",
    "+@string",
    "+@pubsub",
    "-@slow",
    "+@fast",
    "+@scripting",
    "+get",
    "-get",
    "+set",
    "+config",
    "-config|set",
    "+client|id",
    "+xgroup",
    "-xinfo|stream",
    "+sort",
    "+@stream",
    "-@blocking",
    "+@connection",
    "+@transaction",
    "~*",
    "~k*",
    "~[a-m]*",
    "%R~*",
    "%W~k*",
    "%R~{*",
    "resetkeys",
    "&*",
    "&ch*",
    "resetchannels",
];

/// Random users and random requests: each request is permitted or denied by both, for the same reason.
#[test]
fn the_same_is_permitted() {
    let Some(redis) = super::redis(&[]) else { return };
    let mut random = Random::from_seed(random::seed());
    let mut admin = redis.client();
    for _ in 0..20 {
        let mut rules = vec!["on".to_owned()];
        for _ in 0..1 + random.below(6) {
            rules.push(random.pick(&RULES).to_owned());
        }
        if random.one_in(3) {
            rules.push(format!("({} {})", random.pick(&RULES[..30]), random.pick(&RULES[30..])));
        }
        let line = format!("user tested {}", rules.join(" "));
        let words: Vec<&str> =
            ["ACL", "SETUSER", "tested", "reset"].into_iter().chain(rules.iter().map(String::as_str)).collect();
        // A pattern after ~* is refused by both.
        // Redis has no users that may send other commands but no scripts.
        let terms = AclSettings { trusts_scripts: true, ..AclSettings::default() };
        let (theirs, ours) = (admin.call(&words), Users::parse(&line, terms));
        if theirs.is_error() || ours.is_err() {
            continue;
        }
        let mut both = Both { users: ours.expect("valid"), redis: redis.client() };
        for sample in SAMPLES {
            let request = sample.request(&mut random);
            let start = ["ACL", "DRYRUN", "tested"].map(|word| word.as_bytes().to_vec());
            let (ours, theirs) = both.ask(&[&start[..], &request].concat());
            // Redis also finds keys in requests that it then refuses, for instance in XREAD with an odd number of words, and
            // misses the only key of PFMERGE.
            let get_keys = [&["COMMAND", "GETKEYS"].map(|word| word.as_bytes().to_vec())[..], &request].concat();
            let is_malformed = ours == Value::ok() && theirs != ours && admin.call(&request).is_error();
            let is_missed = theirs == Value::ok() && ours != theirs && admin.call(&get_keys).is_error();
            if is_malformed || is_missed {
                continue;
            }
            assert_eq!(ours, theirs, "{line}: {}", resp::request(&request).escape_ascii());
        }
        // Redis may write fewer or other rules that mean the same. It must understand ours.
        let shown = both.ask(&[b"ACL".to_vec(), b"LIST".to_vec()]).0;
        let shown =
            shown.elements().iter().map(Value::text).find(|line| line.starts_with("user tested ")).expect("its line");
        let words: Vec<&str> = shown.split(' ').skip(2).collect();
        // A selector is one argument here.
        let words = words.join(" ").replace(" (", "\n(").replace(") ", ")\n");
        let rules = words.lines().flat_map(|part| match part.starts_with('(') {
            true => vec![part],
            false => part.split(' ').collect(),
        });
        let again: Vec<&str> = ["ACL", "SETUSER", "again", "reset"].into_iter().chain(rules).collect();
        assert_eq!(admin.call(&again), Value::ok(), "{shown}");
        let describe =
            |name: &str, admin: &mut dynomite_tests::Client| format!("{:?}", admin.call(["ACL", "GETUSER", name]));
        let is_same = |a: &str, b: &str| a.replace("sanitize-payload", "") == b.replace("sanitize-payload", "");
        let (first, second) = (describe("tested", &mut admin), describe("again", &mut admin));
        assert!(is_same(&first, &second), "{line}\n{shown}\n{first}\n{second}");
    }
}

#[test]
fn the_same_categories() {
    let Some(redis) = super::redis(&[]) else { return };
    let mut both = Both { users: Users::default(), redis: redis.client() };
    let mut ask = |words: &[&str]| both.ask(&words.iter().map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>());
    let names = |value: &Value| {
        let mut names: Vec<String> = value.elements().iter().map(Value::text).collect();
        names.sort();
        names
    };
    let containers =
        "acl client cluster config function latency memory module object pubsub script slowlog xgroup xinfo";
    // Later than 7.0, or of modules and Dynomite.
    let is_extra = |name: &String| {
        name.starts_with("json.")
            || name.starts_with("dyno_")
            || name.starts_with("sentinel|")
            || ["client|setinfo", "client|no-touch", "cluster|myshardid", "waitaof"].contains(&name.as_str())
    };
    let (ours, theirs) = ask(&["ACL", "CAT"]);
    assert_eq!(ours, theirs);
    for category in names(&theirs) {
        let (ours, theirs) = ask(&["ACL", "CAT", &category]);
        let theirs: Vec<String> = names(&theirs)
            .into_iter()
            .filter(|name| !containers.split(' ').any(|container| container == name))
            .collect();
        let ours: Vec<String> = names(&ours).into_iter().filter(|name| !is_extra(name)).collect();
        assert_eq!(ours, theirs, "{category}");
    }
}
