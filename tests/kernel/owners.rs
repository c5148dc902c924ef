//! A key whose owner changed is never answered by the old routing table once the change is announced: clients send
//! requests without a pause while tables are replaced, and every reply of the datastore must have been permitted by a
//! table of that time.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::RwLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use dynomite_common::abi::{CommandRow, KernelHash, Name, TokenRange};
use dynomite_common::token::{self, Token};
use dynomite_fastpath::{KernelRouting, OwnedKeys};
use dynomite_tests::resp::words;
use dynomite_tests::{Random, SetOnDrop, random};

use crate::rig::{Line, Rig, read, serve_as_daemon};

const KEYS: [&str; 6] = ["alpha", "beta", "gamma", "delta", "{alpha}:more", "x{beta}"];
const CLIENTS: usize = 4;
const OF_DATASTORE: &[u8] = b"$5\r\nstore\r\n";
const OF_DAEMON: &[u8] = b"$5\r\nowner\r\n";

/// Which of `KEYS` may be answered in the kernel, by the number of the table. A table is valid from the start of its
/// publication until the next one is published.
#[derive(Default)]
struct Tables {
    allowed: RwLock<Vec<[bool; KEYS.len()]>>,
    begun: AtomicUsize,
    ended: AtomicUsize,
}

fn token_of(hash: KernelHash, key: &str) -> u32 {
    let part = key.split_once('{').and_then(|(_, rest)| rest.split_once('}')).map_or(key, |(tag, _)| tag);
    let Token(token) = match hash {
        KernelHash::Murmur => token::murmur(part.as_bytes()),
        KernelHash::RedisCluster => token::redis_cluster(part.as_bytes()),
        _ => token::fnv1a_64(part.as_bytes()),
    };
    token
}

/// A random table: none at all, no command, or some of the keys by one hash or another.
fn any(random: &mut Random) -> (Option<KernelRouting>, [bool; KEYS.len()]) {
    if random.one_in(8) {
        return (None, [false; KEYS.len()]);
    }
    let hash = random.pick(&[KernelHash::Murmur, KernelHash::Fnv1a64, KernelHash::RedisCluster]);
    let tokens = KEYS.map(|key| token_of(hash, key));
    let ranges: Vec<TokenRange> = (0..random.below(4))
        .map(|_| {
            let last = random.pick(&tokens);
            TokenRange { first: last.saturating_sub(random.below(1 << 28) as u32), last }
        })
        .collect();
    let is_within = |token: u32| ranges.iter().any(|range| range.first <= token && token <= range.last);
    let knows_get = !random.one_in(8);
    let allowed = tokens.map(|token| knows_get && is_within(token));
    let name = if knows_get { "get" } else { "strlen" };
    let commands = vec![(Name::new(name).expect("a short word"), CommandRow { args_min: 2, args_max: 2, number: 0 })];
    (Some(KernelRouting { keys: Some(OwnedKeys { hash, tag: Some((b'{', b'}')), ranges }), commands }), allowed)
}

fn serve_as_datastore(mut socket: TcpStream, is_served: &AtomicBool) {
    let mut space = [0; 256];
    while read(&socket, &mut space, is_served).is_some() {
        socket.write_all(OF_DATASTORE).unwrap();
    }
}

/// Requests one key after the other. Returns (replies of the datastore, replies of the daemon).
fn ask(mut client: TcpStream, mut random: Random, tables: &Tables, is_over: &AtomicBool) -> (u64, u64) {
    let (mut of_datastore, mut of_daemon) = (0, 0);
    let mut answer = [0; OF_DATASTORE.len()];
    client.set_read_timeout(Some(dynomite_tests::TIMEOUT)).unwrap();
    while !is_over.load(Ordering::Relaxed) {
        let key = random.below(KEYS.len());
        let request = words(&format!("GET {}", KEYS[key]));
        let oldest = tables.ended.load(Ordering::SeqCst);
        client.write_all(&request).unwrap();
        client.read_exact(&mut answer).unwrap();
        let newest = tables.begun.load(Ordering::SeqCst);
        if answer == OF_DAEMON {
            of_daemon += 1;
            continue;
        }
        assert_eq!(answer, OF_DATASTORE);
        of_datastore += 1;
        let allowed = tables.allowed.read().unwrap();
        let is_allowed = (oldest.saturating_sub(1)..newest).any(|table| allowed[table][key]);
        assert!(is_allowed, "{} was answered in the kernel by none of tables {oldest} to {newest}", KEYS[key]);
    }
    (of_datastore, of_daemon)
}

#[test]
fn no_key_is_answered_by_a_table_that_is_gone() {
    let _alone = crate::alone();
    let Some(cgroup) = crate::cgroup() else { return };
    let rig = Rig::new(cgroup, 64);
    let lines: Vec<_> = (0..CLIENTS).map(|_| rig.line()).collect();

    let seed = random::seed();
    let mut random = Random::from_seed(seed);
    let (tables, is_over, are_served) = (Tables::default(), AtomicBool::new(false), AtomicBool::new(true));
    let publish = |random: &mut Random| {
        let (routing, allowed) = any(random);
        tables.allowed.write().unwrap().push(allowed);
        tables.begun.fetch_add(1, Ordering::SeqCst);
        rig.path.publish(routing.as_ref());
        tables.ended.fetch_add(1, Ordering::SeqCst);
    };
    publish(&mut random);
    let answers = std::thread::scope(|scope| {
        let (tables, is_over, are_served) = (&tables, &is_over, &are_served);
        let end_all = SetOnDrop(is_over);
        let clients: Vec<_> = lines
            .into_iter()
            .enumerate()
            .map(|(number, Line { client, node, flow, store })| {
                scope.spawn(move || serve_as_datastore(store, are_served));
                scope.spawn(move || serve_as_daemon(&node, flow, OF_DAEMON, are_served));
                let random = Random::from_seed(seed ^ (number as u64 + 1) << 40);
                scope.spawn(move || ask(client, random, tables, is_over))
            })
            .collect();
        let end = Instant::now() + random::seconds(4);
        while Instant::now() < end {
            publish(&mut random);
            // Between no time at all and the time of a few requests.
            std::thread::sleep(Duration::from_micros(random.below(2000) as u64));
        }
        drop(end_all);
        let answers: Vec<_> = clients.into_iter().map(|client| client.join()).collect();
        are_served.store(false, Ordering::Relaxed);
        answers
    });
    let answers: Vec<(u64, u64)> =
        answers.into_iter().map(|answer| answer.unwrap_or_else(|_| panic!("seed {seed}"))).collect();
    let (of_datastore, of_daemon) = answers.iter().fold((0, 0), |sum, answer| (sum.0 + answer.0, sum.1 + answer.1));
    let published = tables.ended.into_inner();
    println!("{published} tables, {of_datastore} answers of the datastore, {of_daemon} of the daemon");
    assert!(published > 50 && of_datastore > 100 && of_daemon > 100);
}
