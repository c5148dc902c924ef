//! memcached's commands, classic and meta, with random arguments: through the node the reply has the same bytes as from
//! a memcached asked directly.

use dynomite_tests::{Client, Datastore, Node, Random, random};

use crate::memcached::log::three_racks;

/// The arguments of each command. `K` a key, `N` a number, `F` flags, `T` an expiry time, `U` a cas unique, `+` repeats
/// the word before it a few times; `D` data on a line of its own, with `L` its length; `?` makes the word before it
/// optional; `M` a meta flag.
const FORMS: &[&str] = &[
    "get K +",
    "gets K +",
    "gat T K +",
    "gats T K +",
    "set K F T L noreply ? D",
    "add K F T L noreply ? D",
    "replace K F T L noreply ? D",
    "append K F T L noreply ? D",
    "prepend K F T L noreply ? D",
    "cas K F T L U noreply ? D",
    "incr K N noreply ?",
    "decr K 0 noreply ?",
    "touch K T noreply ?",
    "delete K noreply ?",
    "delete K 0",
    "mg K M +",
    "mg K",
    "ms K L M + D",
    "ms K L D",
    "md K M +",
    "ma K M +",
    "ma K",
    "ma K N50000 J5 v",
    "mn",
    "version",
    "verbosity 0 noreply ?",
    "flush_all",
    "flush_all noreply",
    "flush_all 0",
    "nonsense K",
    "get",
    "set K",
    "incr K x",
    "GET K",
];

// Numbers never get shorter here: whether memcached then pads them depends on whether another connection still reads
// the item.

/// The flags that each meta command knows, with their arguments. Times and hit counts are compared in other tests.
fn meta_flags(command: &str) -> &'static [&'static str] {
    match command {
        "mg" => &["v", "k", "f", "s", "c", "q", "Oabc", "N50000", "T60000", "R30", "E77", "zz"],
        "ms" => &["k", "c", "q", "F7", "T50000", "T0", "ME", "MA", "MP", "MR", "MS", "I", "C3", "Oq1", "MX"],
        "md" => &["k", "q", "I", "T40000", "C3", "Oq2", "b"],
        // Not N with q: memcached 1.6 reports an item created by `ma` although q should suppress the reply.
        _ => &["k", "v", "c", "q", "J5", "D3", "T50000", "MI", "M+", "Oq3"],
    }
}

#[test]
fn memcached_answers_are_those_of_memcached() {
    let (Some(behind), Some(alone)) = (Datastore::memcached(), Datastore::memcached()) else { return };
    let node = Node::before(&behind);
    compare(node.client(), alone.client(), FORMS, |replies| replies);
}

#[test]
fn the_answers_of_the_log_differ_only_in_their_tokens() {
    let (Some(cluster), Some(alone)) = (three_racks(2, "dc_quorum"), Datastore::newer_memcached(&[])) else { return };
    // No request names a token that the log makes, or that this memcached makes from now on.
    (0..100).for_each(|_| _ = alone.client().memcache("ms other 0\r\n"));
    // This version of memcached may spare an item that its other threads hold during a flush.
    let forms: Vec<&str> = FORMS.iter().copied().filter(|form| !form.starts_with("flush_all")).collect();
    compare(cluster.client(2), alone.client(), &forms, without_tokens);
}

fn without_tokens(replies: Vec<u8>) -> Vec<u8> {
    let mask = |line: &[u8]| {
        let words: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
        let is_token =
            |at: usize| if words[0] == b"VALUE" { at == 4 } else { words[0].len() == 2 && words[at].starts_with(b"c") };
        (0..words.len()).map(|at| if is_token(at) { b"token" } else { words[at] }).collect::<Vec<_>>().join(&b' ')
    };
    replies.split(|byte| *byte == b'\n').map(mask).collect::<Vec<_>>().join(&b'\n')
}

fn compare(mut through: Client, mut direct: Client, forms: &[&str], mask: fn(Vec<u8>) -> Vec<u8>) {
    let mut random = Random::from_seed(random::seed());
    for _ in 0..600 {
        let mut requests = Vec::new();
        for _ in 0..1 + random.below(24) {
            // Flushes are rare: they leave no data to work on.
            let form = forms[random.below(forms.len())];
            if !form.starts_with("flush_all") || random.one_in(8) {
                requests.push(make(form, &mut random));
            }
        }
        let bytes = [requests.concat(), b"mn\r\n".to_vec()].concat();
        let mut cuts: Vec<usize> = (0..random.below(4)).map(|_| random.below(bytes.len())).collect();
        cuts.sort_unstable();
        direct.send(&bytes);
        through.send_cut(&bytes, &cuts);
        let (expected, got) = (mask(answers(&mut direct, &requests)), mask(answers(&mut through, &requests)));
        let sent: Vec<String> =
            requests.iter().map(|request| request[..request.len().min(80)].escape_ascii().to_string()).collect();
        assert!(
            expected == got,
            "{}\nmemcached says {}\nthe node says  {}",
            sent.join("\n"),
            expected.escape_ascii(),
            got.escape_ascii()
        );
    }
}

/// Everything up to the reply to the last `mn`.
fn answers(client: &mut Client, requests: &[Vec<u8>]) -> Vec<u8> {
    let barriers = 1 + requests.iter().filter(|request| request.starts_with(b"mn")).count();
    let mut all = Vec::new();
    for _ in 0..barriers {
        while !all.ends_with(b"MN\r\n") {
            all.extend_from_slice(&client.memcache_reply());
        }
        all.push(b'\n');
    }
    all
}

fn make(form: &str, random: &mut Random) -> Vec<u8> {
    let data = data(random);
    let mut words: Vec<Vec<u8>> = Vec::new();
    let mut block = Vec::new();
    let mut before = "";
    for word in form.split(' ') {
        match word {
            "?" if random.one_in(4) => {}
            "?" => _ = words.pop(),
            "+" => (0..random.below(4)).for_each(|_| words.push(value(before, form, &data, random))),
            "D" => block = [data.as_slice(), b"\r\n"].concat(),
            _ => words.push(value(word, form, &data, random)),
        }
        before = word;
    }
    // One flag of a kind: which of two errors is reported first does not matter.
    let mut kinds = Vec::new();
    words.retain(|word| {
        let flag =
            form.starts_with('m') && !word.starts_with(b"m") && !word.starts_with(b"key") && !word[0].is_ascii_digit();
        !flag
            || !kinds.contains(&word[0]) && {
                kinds.push(word[0]);
                true
            }
    });
    // An increment keeps an item stale only if memcached changes it in place, which depends on the timing of its other
    // threads. So only odd keys become stale, and only even ones are counted.
    let is_counted = ["incr", "decr", "ma "].iter().any(|name| form.starts_with(name));
    let is_invalidated = words.iter().any(|word| word == b"I");
    if let Some(key) = words.get_mut(1).filter(|key| key.starts_with(b"key") && (is_counted || is_invalidated)) {
        key[3] = key[3] & !1 | u8::from(is_invalidated);
    }
    [words.join(&b' '), b"\r\n".to_vec(), block].concat()
}

fn value(word: &str, form: &str, data: &[u8], random: &mut Random) -> Vec<u8> {
    let text = match word {
        // Not before data, which memcached would take for commands, nor in `get`, where memcached 1.6 drops the values
        // that it found before the error.
        "K" if !form.contains('D') && !form.starts_with('g') && random.one_in(60) => "x".repeat(251),
        "K" => format!("key{}", random.below(8)),
        "N" => random.pick(&["1", "5", "100"]).to_string(),
        "F" => random.pick(&["0", "1", "4294967295"]).to_string(),
        "T" => random.pick(&["0", "0", "50000", "-1"]).to_string(),
        "U" => random.between(1, 40).to_string(),
        "L" => data.len().to_string(),
        "M" => random.pick(meta_flags(&form[..2])).to_string(),
        word => word.to_string(),
    };
    text.into_bytes()
}

fn data(random: &mut Random) -> Vec<u8> {
    match random.below(12) {
        0 => Vec::new(),
        1 => b"END\r\nVALUE x 0 1".to_vec(),
        2 => vec![b'v'; 20_000],
        3 => random.bytes(40),
        4..9 => random.between(10, 99).to_string().into_bytes(),
        _ => b"hello".to_vec(),
    }
}
