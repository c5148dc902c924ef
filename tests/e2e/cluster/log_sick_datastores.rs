//! A cluster serves whatever its datastores serve when all of them are full, or refuse writes.

use dynomite_tests::resp::{request, words};
use dynomite_tests::site::command;
use dynomite_tests::{Cluster, Datastore, Shape, Value, until};

use super::log_choice::start;
use super::log_rings::at_quorum;

fn configure(cluster: &Cluster, line: &str) {
    cluster.datastores().iter_mut().for_each(|one| assert!(!one.ask(line).is_error(), "{line}"));
}

#[test]
fn datastores_whose_saves_fail_serve_reads_and_give_writes_their_own_error() {
    let Some(cluster) = start(at_quorum(Shape::log(1, 3, 1))) else { return };
    assert_eq!(cluster.client(0).ask("SET k old"), Value::ok());
    cluster.until_equal();
    // A directory in the place of the RDB file lets each save fail.
    let blocked: Vec<_> = (cluster.datastores().iter_mut())
        .map(|one| std::path::Path::new(&one.ask("CONFIG GET dir").elements()[1].text()).join("dump.rdb"))
        .collect();
    blocked.iter().for_each(|path| std::fs::create_dir(path).unwrap());
    for mut datastore in cluster.datastores() {
        datastore.send(&request(["CONFIG", "SET", "save", "3600 1"]));
        assert_eq!(datastore.reply(), Value::ok());
    }
    configure(&cluster, "BGSAVE");
    until("the saves have failed", || cluster.datastores().iter_mut().all(|one| one.ask("PING").is_error()));
    let refusal = cluster.datastores()[0].ask("SET k new");
    assert_eq!(cluster.client(0).ask("SET k new"), refusal);
    for (at, member) in cluster.members.iter().enumerate() {
        until("the node names the error", || {
            let (status, text) = member.node.http("GET", "/readyz", "");
            status == 200 && text.contains("MISCONF")
        });
        for level in ["dc_quorum", "dc_one"] {
            let mut client = cluster.client(at);
            assert_eq!(client.ask(&format!("DYNO_CONFIG:CONN_CONSISTENCY {level}")), Value::ok());
            client.send(&["GET k", "INCR n", "MULTI", "GET k", "DEL k", "EXEC", "GET k"].map(words).concat());
            let [first, write, _, _, _, transaction, last] = [(); 7].map(|()| client.reply());
            assert_eq!([first, write, last], [Value::bulk("old"), refusal.clone(), Value::bulk("old")], "{at} {level}");
            assert!(format!("{transaction:?}").contains("EXECABORT"), "{transaction:?}");
            assert_eq!(client.ask("DBSIZE"), Value::Integer(1), "{at} {level}");
        }
    }
    let check = command(&cluster.members[0].node.write_configuration(), "admin check").output().unwrap();
    assert!(!check.status.success() && String::from_utf8_lossy(&check.stdout).contains("MISCONF"), "{check:?}");
    configure(&cluster, "CONFIG SET stop-writes-on-bgsave-error no");
    until("writes are taken again", || cluster.client(1).ask("SET k new") == Value::ok());
    cluster.until_equal();
}

const UNLOCK: &str = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0";

#[test]
fn full_datastores_serve_what_a_full_redis_serves() {
    let (Some(cluster), Some(lone)) = (start(at_quorum(Shape::log(1, 3, 1))), Datastore::redis()) else { return };
    let library = "#!lua name=own\nredis.register_function{function_name='take', flags={'allow-oom'}, \
        callback=function(keys) return redis.call('LPOP', keys[1]) end}";
    let line = |text: &'static str| text.split(' ').collect::<Vec<_>>();
    let filling = [
        line("RPUSH q 1 2 3 4 5 6 7 8 9"),
        line("ZADD z 1 a 2 b 3 c 4 d"),
        line("MSET lock me other you"),
        line("XADD x 1 f v"),
        line("XGROUP CREATE x g 0"),
        vec!["FUNCTION", "LOAD", library],
    ];
    let requests = [
        line("BLPOP none q 1"),
        line("BRPOP q 0"),
        line("BLMPOP 1 2 none q LEFT COUNT 2"),
        line("BZPOPMIN none z 1"),
        line("BZMPOP 1 1 z MAX"),
        line("BLPOP lock 1"),
        line("BLPOP none 0.01"),
        line("BLMOVE q r LEFT LEFT 1"),
        line("XREADGROUP GROUP g block BLOCK 10 COUNT 1 STREAMS x >"),
        line("XREADGROUP GROUP g c BLOCK 10 STREAMS x >"),
        line("XREADGROUP GROUP g c STREAMS x >"),
        line("XACK x g 1"),
        line("XINFO GROUPS x"),
        vec!["EVAL", UNLOCK, "1", "other", "me"],
        vec!["EVAL", UNLOCK, "1", "lock", "me"],
        line("SET new 1"),
        vec!["EVAL_RO", "return redis.call('LLEN', KEYS[1])", "1", "q"],
        vec!["EVAL", "#!lua flags=allow-oom\nreturn redis.call('INCR', KEYS[1])", "1", "n"],
        vec!["EVAL", "return redis.pcall('SET', KEYS[1], 1)", "1", "new"],
        line("FCALL take 1 q"),
        line("MGET lock other n new"),
        line("LRANGE q 0 -1"),
    ];
    // Each round has a database of its own, and the second one has RESP3. The requests share batches as far as they can.
    let rounds = [["SELECT 0", "HELLO 2"], ["SELECT 1", "HELLO 3"]];
    let mut clients = rounds.map(|lines| {
        [cluster.client(1), lone.client()].map(|mut client| {
            lines.iter().for_each(|line| assert!(!client.ask(line).is_error()));
            client.send(&filling.iter().flat_map(request).collect::<Vec<_>>());
            filling.iter().for_each(|_| _ = client.reply());
            client
        })
    });
    configure(&cluster, "CONFIG SET maxmemory 1");
    assert_eq!(lone.client().ask("CONFIG SET maxmemory 1"), Value::ok());
    for [through, direct] in &mut clients {
        let all: Vec<u8> = requests.iter().flat_map(request).collect();
        [&mut *through, direct].into_iter().for_each(|client| client.send(&all));
        requests.iter().for_each(|words| assert_eq!(through.reply(), direct.reply(), "{words:?}"));
    }
    cluster.until_equal();
    assert_eq!(cluster.datastores()[2].ask("EXISTS lock other n"), Value::Integer(2));
    cluster.members.iter().for_each(|member| assert!(!member.node.log().contains("must be rebuilt")));
}

#[test]
fn a_datastore_that_restarts_empty_is_rebuilt_from_full_ones() {
    let Some(mut cluster) = start(at_quorum(Shape::log(1, 2, 1).without_checkpoints())) else { return };
    let (mut client, library) = (cluster.client(0), "#!lua name=own\nredis.register_function('f', function() end)");
    assert_eq!([client.ask("SET k v"), client.call(["FUNCTION", "LOAD", library])], [Value::ok(), Value::bulk("own")]);
    cluster.until_equal();
    configure(&cluster, "CONFIG SET maxmemory 1");
    cluster.members[1].datastore.as_mut().unwrap().restart();
    let node = &cluster.members[1].node;
    until("the rebuild has ended", || {
        node.log().split_once("must be rebuilt").is_some_and(|(_, later)| later.contains("replica is complete"))
    });
    cluster.until_equal();
    let mut datastore = cluster.datastores().swap_remove(1);
    assert_eq!((datastore.ask("GET k").text(), datastore.ask("FUNCTION LIST").elements().len()), ("v".to_owned(), 1));
}
