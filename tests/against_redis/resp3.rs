//! Compares our conversion of RESP2 replies with the RESP3 replies of Redis. Two databases of one Redis have the same
//! content; one is asked in RESP2, the other in RESP3.

use dynomite_protocol::resp::resp3::{convert, shape_of};
use dynomite_tests::samples::{Likeness, SAMPLES, SETUP, Sample};
use dynomite_tests::{Client, Datastore, Random, Value, random, resp};

struct Pair {
    resp2: Client,
    resp3: Client,
}

impl Pair {
    fn connect(redis: &Datastore) -> Pair {
        let (mut resp2, mut resp3) = (redis.client(), redis.client());
        resp2.ask("SELECT 1");
        resp3.ask("SELECT 2");
        resp3.ask("HELLO 3");
        Pair { resp2, resp3 }
    }

    fn reset(&mut self) {
        for client in [&mut self.resp2, &mut self.resp3] {
            client.ask("FLUSHDB");
            SETUP.iter().for_each(|line| _ = client.ask(line));
        }
    }

    #[track_caller]
    fn check(&mut self, sample: &Sample, random: &mut Random) {
        let words = sample.request(random);
        // Among different scores, a range by name depends on chance. So the members get equal ones.
        for client in [&mut self.resp2, &mut self.resp3].into_iter().filter(|_| sample.pattern.contains("lex")) {
            client.call([&b"ZUNIONSTORE"[..], &words[1], b"1", &words[1], b"WEIGHTS", b"0"]);
        }
        let frame = resp::request(words);
        // Refused commands are not forwarded, so there is nothing to compare.
        let Ok(shape) = super::decode(&frame, |request| shape_of(&request)) else { return };
        self.resp2.send(&frame);
        self.resp3.send(&frame);
        let (reply2, reply3) = (self.resp2.frame(), self.resp3.frame());
        let mut ours = Vec::new();
        convert(shape, &reply2, &mut ours);
        let same = match sample.likeness {
            Likeness::Bytes => ours == reply3,
            Likeness::Kinds => kinds(&ours) == kinds(&reply3),
        };
        assert!(
            same,
            "{}\n resp2 {}\n  ours {}\n redis {}",
            frame.escape_ascii(),
            reply2.escape_ascii(),
            ours.escape_ascii(),
            reply3.escape_ascii()
        );
    }
}

/// Returns the types in a reply without the content of its strings and numbers.
fn kinds(reply: &[u8]) -> String {
    fn kind(value: &Value) -> String {
        let all = |values: &[Value]| values.iter().map(kind).collect::<String>();
        match value {
            Value::Array(values) => format!("*{}({})", values.len(), all(values)),
            Value::Set(values) => format!("~{}({})", values.len(), all(values)),
            Value::Push(values) => format!(">{}({})", values.len(), all(values)),
            Value::Map(pairs) => {
                let pairs: String = pairs.iter().map(|(key, value)| format!("{}{} ", kind(key), kind(value))).collect();
                format!("%({pairs})")
            }
            Value::Simple(_) => "+".into(),
            Value::Error(text) => format!("-{text}"),
            Value::Integer(_) => ":".into(),
            Value::Bulk(_) => "$".into(),
            Value::Null => "_".into(),
            Value::Double(_) => ",".into(),
            Value::Boolean(_) => "#".into(),
            Value::BigNumber(_) => "(".into(),
            Value::Verbatim(_) => "=".into(),
        }
    }
    kind(&Value::parse(reply).expect("a whole reply").0)
}

/// A high `hz`, so that timeouts of blocked clients are exact.
fn start() -> Option<Datastore> {
    super::redis(&["--hz", "500"])
}

#[test]
fn every_command_says_in_resp3_what_redis_says() {
    let Some(redis) = start() else { return };
    let mut pair = Pair::connect(&redis);
    let mut random = Random::from_seed(random::seed());
    for sample in SAMPLES {
        pair.reset();
        for _ in 0..30 {
            pair.check(sample, &mut random);
        }
    }
}

/// One after the other, because each depends on the data of the previous ones.
#[test]
fn random_sequences_say_in_resp3_what_redis_says() {
    let Some(redis) = start() else { return };
    let mut pair = Pair::connect(&redis);
    let mut random = Random::from_seed(random::seed());
    for _ in 0..20 {
        pair.reset();
        for _ in 0..400 {
            let sample = random.pick(SAMPLES);
            // Blocking and flushing commands make no sense here.
            if sample.name.starts_with("flush") || sample.pattern.contains("0.001") || sample.name.ends_with("block") {
                continue;
            }
            pair.check(&sample, &mut random);
        }
    }
}
