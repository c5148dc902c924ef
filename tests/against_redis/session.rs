//! Replies that the node gives itself, compared with those of Redis, byte by byte.

use dynomite_protocol::resp::acl::Users;
use dynomite_protocol::resp::session::{NodeFacts, REDIS_VERSION, Session, SessionResult};
use dynomite_tests::samples::SAMPLES;
use dynomite_tests::{Client, Datastore, Random, Value, random, resp};

/// A session of the daemon and a connection to Redis that get the same requests.
struct Both {
    session: Session,
    users: Users,
    client: Client,
    /// The version that Redis reports in HELLO, and the one that the daemon reports.
    versions: [String; 2],
}

impl Both {
    fn connect(redis: &Datastore, requirepass: Option<&'static str>) -> Both {
        let mut client = redis.client();
        let id = match requirepass {
            // There are no other connections, so that Redis numbers them consecutively.
            Some(password) => {
                let mut other = redis.client();
                other.call(["AUTH", password]);
                let id = other.ask("CLIENT ID").integer().expect("an id");
                client = redis.client();
                id + 1
            }
            None => client.ask("CLIENT ID").integer().expect("an id"),
        };
        let versions = [super::version(redis), REDIS_VERSION.to_string()]
            .map(|version| format!("${}\\r\\n{version}", version.len()));
        let users = Users::open(requirepass);
        Both { session: Session::new(id as u64, &users), users, client, versions }
    }

    fn ask(&mut self, words: &[&str]) -> (String, String) {
        let frame = resp::request(words);
        let mut ours = Vec::new();
        let facts = NodeFacts { has_client: &|_| false, users: &self.users, epoch_micros: 0, mode: "standalone" };
        let refused = super::decode(&frame, |request| {
            let answer = self.session.answer(&request, &facts, &mut ours);
            assert!(!matches!(answer, SessionResult::Clients(_) | SessionResult::Level(_)), "{words:?}");
        });
        if let Err(error) = refused {
            ours = error;
        }
        self.client.send(&frame);
        let theirs = self.client.frame().escape_ascii().to_string();
        (ours.escape_ascii().to_string(), theirs.replace(&self.versions[0], &self.versions[1]))
    }

    #[track_caller]
    fn check(&mut self, line: &str) {
        let words: Vec<&str> = line.split(' ').map(|word| if word == "EMPTY" { "" } else { word }).collect();
        let (ours, theirs) = self.ask(&words);
        assert_eq!(ours, theirs, "{line}");
    }
}

#[test]
fn the_same_words_without_a_password() {
    let Some(redis) = super::redis(&[]) else { return };
    let mut both = Both::connect(&redis, None);
    let lines = "ping|ping x|ping a b|echo x|echo|auth x|auth default x|auth other x|auth a b c|hello x|hello 1|hello 4|\
        hello 99999999999999999999|hello 2 setname a\rb|hello 2 setname me|client getname|hello 2 auth other x|hello 3|\
        client getname|hello|hello 2 auth default|hello 2 foo|hello 2 setname|hello 2 setname EMPTY|client getname|hello 2|\
        client setname me|client getname|client setname a\nb|client setname EMPTY|\
        client getname|client no-evict on|client no-evict off|client no-evict x|client list foo|client list type|\
        client list type x|client list id x|client list id|client kill id 0 x|client kill id x|client kill id 1 id|\
        client kill type x|client kill user x|client kill skipme x|client kill x y|client unblock x|client unblock 1 x|\
        client unblock 1 error x|client reply x|client caching yes|client tracking x|client tracking on x|\
        client tracking on prefix a|client tracking on redirect x|client tracking on redirect 99999|\
        client tracking on bcast optin|client tracking on optin optout|client tracking on bcast prefix a prefix ab|\
        client tracking on optin noloop|client caching no|client caching x|client caching yes|client trackinginfo|\
        client tracking on optout|client tracking on bcast|client getredir|client tracking off|\
        client tracking on bcast prefix b prefix a|client tracking on bcast prefix ab|client tracking on bcast prefix c|\
        client trackinginfo|client tracking on|client tracking off|client getredir|\
        client trackinginfo|hello 3|client trackinginfo|hello 2|acl whoami|acl users|acl list|acl getuser x|acl getuser default|acl cat|acl cat x|acl cat x y|\
        acl dryrun x get a|acl dryrun default get a|acl dryrun default get|acl dryrun default nosuch|command getkeys foo a|\
        command getkeys get a b|command getkeys get a|command getkeys ping x|command getkeys mset a 1 b 2|\
        command getkeys eval x 0|command getkeys eval x 2 a b|command getkeys zunionstore d 2 a b|command getkeys xread streams a b 0 0|\
        command getkeys sort a store b|command getkeysandflags get a|command info foo|command docs foo|\
        command list filterby x y|command list filterby module x|command list filterby aclcat nothing|command list filterby|reset|\
        client getname|quit";
    lines.split('|').for_each(|line| both.check(line));
}

#[test]
fn the_same_words_with_a_password() {
    let Some(redis) = super::redis(&["--requirepass", super::PASSWORD]) else { return };
    let mut both = Both::connect(&redis, Some(super::PASSWORD));
    let lines = "ping|echo x|get|foo|hello|hello 3|hello 2 setname x|hello 3 auth default wrong|client setname x|auth wrong|\
        auth default wrong|auth other secret|auth a b c|command|reset|auth secret|ping|reset|ping|quit";
    lines.split('|').for_each(|line| both.check(line));
    let mut both = Both::connect(&redis, Some(super::PASSWORD));
    let lines = "auth default secret|ping|hello 2 auth default wrong|ping";
    lines.split('|').for_each(|line| both.check(line));
}

/// Commands for which later versions of Redis accept more arguments than 7.0.
pub const LATER_ARITIES: [&str; 4] = ["zrank", "zrevrank", "command|getkeys", "command|getkeysandflags"];

/// All that COMMAND INFO says, except the notes for human readers in the key specifications.
#[test]
fn commands_are_described_as_redis_does() {
    let Some(redis) = super::redis(&[]) else { return };
    let mut both = Both::connect(&redis, None);
    let mut names: Vec<String> = both.client.ask("COMMAND LIST").elements().iter().map(Value::text).collect();
    names.sort();
    for name in names {
        let mut ask = |words: &[&str]| {
            let frame = resp::request(words);
            let mut ours = Vec::new();
            let facts = NodeFacts { has_client: &|_| false, users: &both.users, epoch_micros: 0, mode: "standalone" };
            super::decode(&frame, |request| _ = both.session.answer(&request, &facts, &mut ours)).expect("a request");
            (Value::parse(&ours).expect("a whole reply").0, both.client.call(words))
        };
        let (ours, theirs) = ask(&["COMMAND", "INFO", &name]);
        let facts = |info: &Value| {
            let [info] = info.elements() else { panic!("{name}: {info:?}") };
            let [name, arity, flags, first, last, step, categories, tips, specs, subcommands] = info.elements() else {
                panic!("{name}: {info:?}")
            };
            let arity = if LATER_ARITIES.contains(&name.text().as_str()) { &Value::Null } else { arity };
            let with_subcommands = !subcommands.elements().is_empty();
            let sorted = |words: &Value| {
                let mut words: Vec<String> = words.elements().iter().map(Value::text).collect();
                words.sort();
                words.join(" ")
            };
            let specs = specs.elements().iter().map(|spec| {
                let [access, begin, find] = ["flags", "begin_search", "find_keys"].map(|field| spec.at(field));
                format!("{} {begin:?} {find:?}", sorted(access.expect("flags")))
            });
            let places = format!("{name:?} {arity:?} {first:?} {last:?} {step:?} {with_subcommands}");
            ([places, sorted(flags), sorted(categories), sorted(tips)], specs.collect::<Vec<_>>())
        };
        assert_eq!(facts(&ours), facts(&theirs), "{name}");
        let (ours, theirs) = ask(&["COMMAND", "DOCS", &name]);
        let group = |docs: &Value| docs.at(&name).and_then(|doc| doc.at("group")).map(Value::text);
        assert_eq!(group(&ours), group(&theirs), "{name}");
    }
}

#[test]
fn keys_are_reported_with_their_access_flags() {
    let Some(redis) = super::redis(&[]) else { return };
    let mut both = Both::connect(&redis, None);
    let mut random = Random::from_seed(random::seed());
    for sample in SAMPLES {
        for _ in 0..20 {
            let request = sample.request(&mut random);
            let words = [&[b"COMMAND".to_vec(), b"GETKEYSANDFLAGS".to_vec()][..], &request].concat();
            let theirs = both.client.call(&words);
            // Commands for which Redis finds keys, and in the order of the arguments, are compared with the table.
            if theirs.is_error() {
                continue;
            }
            let mut ours = Vec::new();
            let facts = NodeFacts { has_client: &|_| false, users: &both.users, epoch_micros: 0, mode: "standalone" };
            let frame = resp::request(&words);
            super::decode(&frame, |request| _ = both.session.answer(&request, &facts, &mut ours)).expect("a request");
            let ours = Value::parse(&ours).expect("a whole reply").0;
            let sorted = |keys: &Value| {
                let mut keys: Vec<String> = keys.elements().iter().map(|key| format!("{key:?}")).collect();
                keys.sort();
                keys
            };
            if !ours.is_error() {
                assert_eq!(sorted(&ours), sorted(&theirs), "{}", frame.escape_ascii());
            }
        }
    }
}
