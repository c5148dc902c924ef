//! Clusters that replicate by log. `tests/faults` and `tests/log_simulation` have the random schedules.

use std::time::Duration;

use dynomite_tests::resp::words;
use dynomite_tests::{Cluster, Shape, Value, until};

use super::log_rings::at_quorum;

fn start(shape: Shape) -> Option<(Cluster, usize)> {
    let cluster = Cluster::start(shape)?;
    let leader = cluster.until_led();
    Some((cluster, leader))
}

#[test]
fn scripts_and_functions_are_replicated_as_their_effects() {
    let Some((cluster, _)) = start(Shape::log(1, 3, 1)) else { return };
    let mut client = cluster.client(2);
    let script = "redis.call('SET', 'time', redis.call('TIME')[2], 'PX', 99999) redis.call('XADD', 's', 'MAXLEN', '~', 2, '*', 'f', 0.1) \
                  _G.redis.call('INCR', 'n') return redis.error_reply('BUSY of its own')";
    for _ in 0..4 {
        assert_eq!(client.call(["EVAL", script, "0"]).text(), "BUSY of its own");
    }
    let library = "#!lua name=l\nredis.register_function('f', function(keys) return redis.call('INCR', keys[1]) end)\n\
                   redis.register_function{function_name='g', callback=function() return redis.call('GET', 'n') end, flags={'no-writes'}}";
    assert_eq!(client.call(["FUNCTION", "LOAD", library]).text(), "l");
    assert_eq!((client.ask("FCALL f 1 n").integer(), client.ask("FCALL_RO g 0").text()), (Some(5), "5".into()));
    let flagged =
        "#!lua name=flagged\nredis.register_function{function_name='r', callback=function() end, flags={'no-writes'}}";
    assert_eq!(client.call(["FUNCTION", "LOAD", flagged]).text(), "flagged");
    assert!(format!("{:?}", client.ask("FUNCTION LIST LIBRARYNAME flagged")).contains("no-writes"));
    assert_eq!(client.ask("FUNCTION DELETE flagged"), Value::ok());
    assert_eq!(client.ask("FUNCTION LIST WITHCODE").elements()[0].elements()[7].text(), library);
    let digest = client.call(["SCRIPT", "LOAD", "return redis.call('INCR', 'n')"]).text();
    cluster.datastores().iter_mut().for_each(|datastore| _ = datastore.ask("SCRIPT FLUSH"));
    assert_eq!(client.ask(&format!("EVALSHA {digest} 0")).integer(), Some(6));
    cluster.until_equal();
    assert_eq!((client.ask("DBSIZE").integer(), client.ask("XLEN s").integer()), (Some(3), Some(2)));
}

#[test]
fn the_effects_of_a_script_do_not_depend_on_how_lua_holds_its_values() {
    let Some((cluster, leader)) = start(Shape::log(1, 3, 1)) else { return };
    let mut client = cluster.client(leader);
    let copies = || -> u64 {
        cluster.members.iter().map(|member| member.node.stat("keys_copied") + member.node.stat("images")).sum()
    };
    let before = copies();
    for script in [
        "redis.call('RPUSH', 'numbers', 0.1, 1e8, 2^53 + 2, -0, 1e300, 'x', 1 / 3)",
        "redis.call('RPUSH', 'numbers', 0, -1, 1e5, -1e6, 1e15 - 1, 1e15 + 1, 1 - 2^40, 1 / 0, -1 / math.huge, 2^63)",
        "redis.call('INCRBY', 7, '9223372036854775806') redis.call('INCR', 7)",
        "local all = {} for at = 1, 7990 do all[at] = at / 7 end redis.call('RPUSH', 'long', 1, 2, 3, 4, 5, 6, unpack(all))",
        "redis.call('SET', '\\255\\0', '\\254\\r\\n') redis.call('sA' .. 'dD', 'set', 'a', 'b', 'c', '')",
        "local popped = redis.call('SPOP', 'set', 2) popped[1] = 'other'",
        "redis.setresp(3) redis.call('ZINCRBY', 'scores', 1 / 3, 'a') redis.call('ZADD', 'scores', 'inf', 'b')",
        "redis.setresp(3) redis.call('ZPOPMAX', 'scores') redis.call('SPOP', 'set', 1)",
    ] {
        assert_eq!(client.call(["EVAL", script, "0"]), Value::Null, "{script}");
    }
    let refused = client.call(["EVAL", "redis.call('XADD', 's', 'MAXLEN', '~', 5, 'LIMIT', -1, '*', 'f', 1)", "0"]);
    assert!(refused.text().contains("LIMIT argument"), "{refused:?}");
    let refused = client.call(["EVAL", "redis.call('COPY', 'set', 'db') redis.call('COPY', 'set', 'x', 'Db', 3)", "0"]);
    assert!(refused.text().contains("cannot use COPY with DB") && client.ask("DEL db") == Value::Integer(1));
    for command in ["'COPY', 'set', 'x', 'DB', 3", "'SWAPDB', 0, 1"] {
        let caught = client.call(["EVAL", &format!("return redis.pcall({command}).err"), "0"]);
        assert!(!caught.is_error() && caught.text().contains("a script cannot use"), "{caught:?}");
    }
    cluster.until_equal();
    assert_eq!((client.ask("LLEN long").integer(), client.ask("SCARD set").integer()), (Some(7996), Some(1)));
    assert_eq!(copies(), before);
}

#[test]
fn a_script_is_known_until_a_valid_flush_and_again_after_a_load_at_any_worker() {
    let Some((cluster, leader)) = start(Shape::log(1, 3, 1).line("workers: 4")) else { return };
    let mut clients: Vec<_> = (0..8).map(|_| cluster.client((leader + 1) % 3)).collect();
    for round in 0..16 {
        let client = &mut clients[round % 8];
        let call = format!("EVALSHA {} 0", client.call(["SCRIPT", "LOAD", "return redis.call('INCR', 'n')"]).text());
        assert!(client.ask("SCRIPT FLUSH soon").is_error());
        assert_eq!(client.ask(&call).integer(), Some(round as i64 + 1));
        assert_eq!(clients[0].ask("SCRIPT FLUSH"), Value::ok());
        assert!(clients[round % 8].ask(&call).text().starts_with("NOSCRIPT"));
    }
}

/// The dump of a large key would stall the clients of all nodes there.
#[test]
fn a_rebuild_copies_nothing_from_the_leader() {
    let Some((cluster, leader)) = start(at_quorum(Shape::log(1, 3, 1))) else { return };
    assert_eq!(cluster.client(leader).ask("MSET a 1 b 2 c 3"), Value::ok());
    for node in [1, 2].map(|step| &cluster.members[(leader + step) % 3].node) {
        cluster.until_equal();
        let before = node.stat("keys_copied");
        node.post("/v1/rebuild");
        until("the keys are copied", || node.stat("keys_copied") >= before + 4);
        assert_eq!(cluster.until_led(), leader);
    }
    assert!(!cluster.datastores()[leader].ask("INFO commandstats").text().contains("cmdstat_dump:"));
}

#[test]
fn a_blocked_client_keeps_waiting_when_the_leader_dies() {
    let Some((mut cluster, leader)) = start(at_quorum(Shape::log(1, 3, 1))) else { return };
    let [mut waiter, mut pusher] = [1, 2].map(|step| cluster.client((leader + step) % 3));
    waiter.send(&words("BLPOP queue 0"));
    assert!(waiter.is_silent(Duration::from_millis(200)));
    cluster.members[leader].node.kill();
    assert_eq!(pusher.ask("RPUSH queue a b").integer(), Some(2));
    assert_eq!(waiter.reply(), Value::Array(vec![Value::bulk("queue"), Value::bulk("a")]));
    assert_eq!(pusher.ask("LRANGE queue 0 -1"), Value::Array(vec![Value::bulk("b")]));
    assert_eq!(waiter.ask("BLPOP empty 0.05").elements(), []);
}

#[test]
fn a_client_that_has_left_takes_no_element() {
    let Some((cluster, _)) = start(Shape::log(1, 2, 2)) else { return };
    check_clients_that_leave(&cluster);
}

pub fn check_clients_that_leave(cluster: &Cluster) {
    for member in 0..4 {
        let (mut waiter, mut other) = (cluster.client(member), cluster.client(member));
        let id = waiter.ask("CLIENT ID").integer().unwrap();
        waiter.send(&words("BLPOP queue 0"));
        until("the client is unblocked", || other.ask(&format!("CLIENT UNBLOCK {id} ERROR")).integer() == Some(1));
        assert!(waiter.reply().text().starts_with("UNBLOCKED"));
        waiter.send(&words("BLPOP queue 0"));
        waiter.half_close();
        assert_eq!(waiter.rest(), b"");
        assert_eq!((other.ask("RPUSH queue a").integer(), other.ask("LPOP queue").text()), (Some(1), "a".into()));
    }
}

#[test]
fn a_pipeline_keeps_its_order_across_shards_and_ways() {
    let Some((cluster, _)) = start(Shape::log(2, 2, 2)) else { return };
    let mut client = cluster.client(3);
    let lines = |key: usize| {
        [format!("GET k{key}"), format!("SET k{key} 1"), format!("APPEND k{key} 2"), format!("GET k{key}")]
    };
    client.send(&(0..50).flat_map(lines).flat_map(|line| words(&line)).collect::<Vec<u8>>());
    for _ in 0..50 {
        assert_eq!([(); 4].map(|()| client.reply()), [Value::Null, Value::ok(), Value::Integer(2), Value::bulk("12")]);
    }
    assert_eq!(
        (client.ask("DEL k0 k1 k2 k3 k4 k5 k6 k7").integer(), client.ask("DBSIZE").integer()),
        (Some(8), Some(42))
    );
    cluster.until_equal();
    assert_eq!(client.ask("DYNO_CONFIG:CONN_CONSISTENCY dc_each_safe_quorum"), Value::ok());
    assert_eq!(client.ask("FLUSHALL"), Value::ok());
    assert_eq!(client.ask("SET far 1"), Value::ok());
    let mut far = cluster.client(7);
    far.ask("DYNO_CONFIG:CONN_CONSISTENCY dc_quorum");
    assert_eq!((far.ask("GET far").text(), far.ask("GET k20")), ("1".into(), Value::Null));
}

#[test]
fn of_two_watching_transactions_one_fails() {
    let Some((cluster, _)) = start(at_quorum(Shape::log(1, 3, 1))) else { return };
    check_rival_watches(&cluster);
}

pub fn check_rival_watches(cluster: &Cluster) {
    let mut clients = [cluster.client(1), cluster.client(2)];
    for client in &mut clients {
        assert_eq!([client.ask("WATCH k"), client.ask("MULTI")], [Value::ok(), Value::ok()]);
        client.ask("INCR k");
    }
    assert_eq!(clients.each_mut().map(|client| client.ask("EXEC").elements().len()), [1, 0]);
    assert_eq!(clients[1].ask("GET k").text(), "1");
}

#[test]
fn a_datastore_that_is_flushed_or_restarted_is_rebuilt() {
    let Some((mut cluster, _)) = start(Shape::log(1, 3, 1)) else { return };
    let mut client = cluster.client(0);
    assert_eq!(client.call(["EVAL", "for n = 1, 1500 do redis.call('SET', n, n, 'EX', 999) end", "0"]), Value::Null);
    client.call(["FUNCTION", "LOAD", "#!lua name=l\nredis.register_function('f', function() end)"]);
    cluster.until_equal();
    cluster.datastores()[0].ask("FLUSHALL");
    cluster.members[1].datastore.as_mut().unwrap().restart();
    assert_eq!(client.ask("INCR after").integer(), Some(1));
    cluster.until_equal();
    cluster.until_led();
    assert_eq!(client.ask("DBSIZE").integer(), Some(1501));
}

#[test]
fn a_leader_whose_datastore_was_flushed_gives_no_lock_again() {
    let Some((cluster, leader)) = start(at_quorum(Shape::log(1, 3, 1))) else { return };
    let mut client = cluster.client((leader + 1) % 3);
    assert_eq!(client.ask("SET lock first NX"), Value::ok());
    cluster.datastores()[leader].ask("FLUSHALL");
    assert_eq!([client.ask("SET lock second NX"), client.ask("GET lock")], [Value::Null, Value::bulk("first")]);
    cluster.until_equal();
}

#[test]
fn a_repair_undoes_writes_that_have_passed_the_log() {
    let Some((cluster, _)) = start(Shape::log(1, 3, 1)) else { return };
    assert_eq!(cluster.client(0).ask("MSET a 1 b 1"), Value::ok());
    cluster.until_equal();
    let mut datastores = cluster.datastores();
    for (wrong, command, a) in
        [(1, "/v1/repair", "1"), (0, "/v1/repair", "1"), (0, "/v1/rebuild", "1"), (2, "/v1/repair?from=rack2", "2")]
    {
        datastores[wrong].ask("SET a 2");
        datastores[wrong].ask("DEL b");
        until("the job begins", || cluster.members[0].node.http("POST", command, "").0 < 300);
        cluster.until_equal();
        assert_eq!(datastores[0].ask("GET a").text(), a, "{command}");
        until("the job ends", || !cluster.members[0].node.get("/v1/jobs").contains("running"));
        cluster.until_led();
    }
}

#[test]
fn a_node_that_has_lost_its_directory_goes_on_after_a_stop_without_a_rebuild() {
    let Some((mut cluster, _)) = start(Shape::log(1, 3, 1)) else { return };
    for member in 0..3 {
        assert_eq!(cluster.client(member).ask("INCR n").integer(), Some(2 * member as i64 + 1));
        assert_eq!(cluster.members[member].node.stop(), Some(0));
        cluster.members[member].node.lose_state();
        assert_eq!(cluster.client((member + 1) % 3).ask("INCR n").integer(), Some(2 * member as i64 + 2));
        cluster.members[member].node.restart();
        cluster.until_led();
        cluster.until_equal();
        assert_eq!(cluster.members[member].node.stat("rebuilds"), 0);
    }
}

#[test]
fn a_hot_key_is_not_answered_from_memory_after_a_write_through_another_node() {
    let Some((cluster, _)) = start(at_quorum(Shape::log(1, 2, 1)).line("hot_keys: {mode: auto, lease: 60s}")) else {
        return;
    };
    let (mut reader, mut writer, mut datastore) =
        (cluster.client(0), cluster.client(1), cluster.datastores().remove(0));
    reader.ask("DYNO_CONFIG:CONN_CONSISTENCY dc_one");
    for value in ["1", "2", "3"] {
        assert_eq!(writer.ask(&format!("SET k {value}")), Value::ok());
        until("the datastore has it", || datastore.ask("GET k").text() == value);
        let hits = cluster.members[0].node.stat("hot_key_hits");
        until("the key is hot", || {
            (0..200).for_each(|_| assert_eq!(reader.ask("GET k").text(), value));
            cluster.members[0].node.stat("hot_key_hits") > hits
        });
    }
}

#[test]
fn the_keys_of_a_plain_cluster_are_kept() {
    let Some(mut cluster) = Cluster::start(Shape::plain(1, 3, 1)) else { return };
    cluster.members.iter_mut().for_each(|member| member.node.kill());
    let mut datastores = cluster.datastores();
    datastores[1].ask("MSET a 1 b 2");
    datastores[2].ask("MSET c 3");
    for member in &mut cluster.members {
        member.node.settings.lines.push("replication: log".into());
        member.node.launch();
    }
    cluster.until_connected();
    cluster.until_equal();
    assert_eq!(datastores[0].ask("MGET a b c"), Value::Array(["1", "2", "3"].map(Value::bulk).into()));
}

#[test]
fn a_cluster_that_requires_the_log_refuses_a_node_without_it() {
    let Some((mut cluster, _)) = start(Shape::redis(1, 3, 1).line("replication: log")) else { return };
    let node = &mut cluster.members[2].node;
    node.settings.lines.push("replication: plain".into());
    node.kill();
    // With its log, or its position in it, the node would not even start.
    node.lose_state();
    cluster.members[2].datastore.as_mut().unwrap().restart();
    let node = &mut cluster.members[2].node;
    node.launch();
    until("the link is refused", || cluster.members[0].node.log().contains("replication is '"));
    assert_eq!(cluster.client(0).ask("SET k v"), Value::ok());
}

#[test]
fn a_datastore_without_memory_takes_deletions_and_the_writes_of_others() {
    let Some((cluster, _)) = start(Shape::log(1, 2, 1)) else { return };
    let mut client = cluster.client(0);
    client.ask("MSET a 1 b 2");
    cluster.datastores()[0].ask("CONFIG SET maxmemory 1");
    assert!(client.ask("SET c 3").text().starts_with("OOM "));
    assert_eq!((client.ask("DEL a").integer(), cluster.client(1).ask("SET d 4")), (Some(1), Value::ok()));
    cluster.until_equal();
    assert_eq!(
        client.ask("MGET a b c d"),
        Value::Array(vec![Value::Null, Value::bulk("2"), Value::Null, Value::bulk("4")])
    );
}

#[test]
fn a_refused_command_fails_only_its_own_request() {
    let Some((cluster, _)) = start(Shape::log(1, 2, 1)) else { return };
    let mut client = cluster.client(1);
    let lines = ["INCR n", "JSON.SET j $ 1", "MULTI", "INCR n", "JSON.SET j $ 1", "EXEC", "INCR n"];
    client.send(&lines.map(words).concat());
    let starts = ["1", "ERR unknown command", "OK", "QUEUED", "QUEUED", "EXECABORT", "2"];
    for start in starts {
        let reply = client.reply();
        assert!(
            reply.text().starts_with(start) || reply.integer() == start.parse().ok() && reply.integer().is_some(),
            "{reply:?}"
        );
    }
}

#[test]
fn beyond_its_limit_the_log_drops_entries_and_the_absent_replica_is_rebuilt() {
    let directory = tempfile::tempdir().unwrap();
    let shape = Shape::log(1, 3, 1)
        .line("log_bytes_max: 1MB")
        .line("log_disk_bytes_max: 1MB")
        .line(&format!("state_directory: {}", directory.path().display()));
    let Some((mut cluster, _)) = start(shape) else { return };
    let mut client = cluster.client(0);
    client.ask("SET deleted 1");
    cluster.until_equal();
    assert_eq!(cluster.members[2].node.stop(), Some(0));
    client.ask("DEL deleted");
    // Not even the names of the written keys fit the limit.
    assert_eq!(client.call(["SET", &"k".repeat(900_000), "1", "PX", "1"]), Value::ok());
    for key in 0..16 {
        assert_eq!(client.call(["SET", &key.to_string(), &"x".repeat(100_000)]), Value::ok());
    }
    until("entries are dropped", || (0..2).all(|member| cluster.members[member].node.stat("entries_overflowed") > 0));
    until("the files are deleted", || (0..2).all(|member| cluster.members[member].node.stat("overflowed") == 1));
    (1..=20).for_each(|count| assert_eq!(client.ask("INCR n").integer(), Some(count)));
    until("both sources have the counter", || cluster.members[1].node.client().ask("GET n").text() == "20");
    cluster.members[2].node.restart();
    cluster.until_equal();
    until("the rebuild is counted", || cluster.members[2].node.stat("rebuilds") > 0);
    assert_eq!((client.ask("DBSIZE").integer(), cluster.members[2].node.stat("rebuilds")), (Some(17), 1));
    let executed = cluster.members[2].datastore.as_ref().unwrap().client().ask("INFO commandstats").text();
    assert!(executed.contains("cmdstat_restore") && !executed.contains("cmdstat_incr"), "{executed}");
}

#[test]
fn a_replaced_process_serves_its_clients_through_its_successor() {
    let directory = tempfile::tempdir().unwrap();
    let shape = at_quorum(Shape::log(1, 3, 1)).line(&format!("state_directory: {}", directory.path().display()));
    let Some((mut cluster, leader)) = start(shape) else { return };
    let mut clients = [cluster.client(leader), cluster.client((leader + 1) % 3)];
    std::thread::scope(|scope| {
        let node = &mut cluster.members[leader].node;
        let restart = scope.spawn(move || {
            node.replace().unwrap();
            until("the successor is ready", || node.try_stat("ready") == Some(1));
        });
        let mut count = 0;
        while !restart.is_finished() || count < 200 {
            count += 1;
            assert_eq!(clients[count as usize % 2].ask("INCR n"), Value::Integer(count));
        }
    });
    cluster.until_equal();
    assert_eq!(cluster.members[leader].node.stat("rebuilds"), 0);
}

#[test]
fn a_script_in_a_transaction_replies_in_the_version_of_its_client() {
    let Some((cluster, _)) = start(Shape::log(1, 3, 1)) else { return };
    let script = "redis.call('SET', KEYS[1], 1) return {{map={a={double=1.5}}}, false}";
    for hello in ["HELLO 2", "HELLO 3"] {
        let [through, direct] = [cluster.client(1), cluster.datastores().remove(0)].map(|mut client| {
            [hello, "MULTI", "ZSCORE none m"].into_iter().for_each(|line| assert!(!client.ask(line).is_error()));
            client.call(["EVAL", script, "1", "k"]);
            client.ask("HGETALL none");
            client.ask("EXEC")
        });
        assert_eq!(through, direct, "{hello}");
    }
}

/// The node looks for clients at the wrong replica several times a second, and must not take this one for such a client.
#[test]
fn a_blocking_command_without_keys_gets_the_error_of_a_slow_datastore() {
    let Some((cluster, _)) = start(Shape::log(1, 3, 1)) else { return };
    let (mut client, mut datastore) = (cluster.client(0), cluster.datastores().remove(0));
    let expected = datastore.ask("XREAD BLOCK 2 STREAMS a b 0");
    assert_eq!(datastore.ask("CLIENT PAUSE 400"), Value::ok());
    assert_eq!(client.ask("XREAD BLOCK 2 STREAMS a b 0"), expected);
}

#[test]
fn the_datastore_judges_a_cursor_that_no_node_has_made() {
    let Some((cluster, _)) = start(Shape::log(1, 2, 1)) else { return };
    for cursor in ["x", "", " 1", "-1", "-9223372036854775809", "99999999999999999999"] {
        let [through, direct] =
            [cluster.client(0), cluster.datastores().remove(0)].map(|mut client| client.call(["SCAN", cursor]));
        assert_eq!(through, direct, "{cursor:?}");
    }
}

#[test]
fn entries_that_two_datacenters_add_to_a_stream_all_stay() {
    let Some((cluster, _)) = start(Shape::log(2, 1, 1)) else { return };
    let mut clients = [cluster.client(0), cluster.client(1)];
    for _ in 0..20 {
        clients.iter_mut().for_each(|client| client.send(&words("XADD s * f v").repeat(10)));
        clients.iter_mut().for_each(|client| (0..10).for_each(|_| assert!(!client.reply().is_error())));
    }
    cluster.until_equal();
    assert_eq!(clients[0].ask("XLEN s").integer(), Some(400));
}

/// Lets the leader execute a push that no other replica logs, and kills all nodes.
fn push_in_vain(cluster: &mut Cluster, leader: usize, value: &str) {
    let (mut client, mut datastore) = (cluster.client(leader), cluster.datastores().remove(leader));
    (0..3).filter(|at| *at != leader).for_each(|at| cluster.members[at].node.kill());
    client.send(&words(&format!("RPUSH list {value}")));
    until("the leader has executed the push", || datastore.ask("LINDEX list -1").text() == value);
    cluster.members[leader].node.kill();
}

#[test]
fn of_two_tainted_values_that_one_stays_in_which_no_write_counts_twice() {
    let directory = tempfile::tempdir().unwrap();
    let shape = at_quorum(Shape::log(1, 3, 1).without_checkpoints())
        .line(&format!("state_directory: {}", directory.path().display()));
    let Some((mut cluster, first)) = start(shape) else { return };
    // No log has the first element, so the replica that loses its data cannot make the list from its log.
    cluster.datastores().iter_mut().for_each(|datastore| _ = datastore.ask("RPUSH list old"));
    push_in_vain(&mut cluster, first, "repeated");
    let others = [(first + 1) % 3, (first + 2) % 3];
    others.iter().for_each(|at| cluster.members[*at].node.launch());
    others.iter().for_each(|at| until("it is ready", || cluster.members[*at].node.serves()));
    assert_eq!(cluster.client(others[0]).ask("RPUSH list repeated"), Value::Integer(2));
    let leads = |at: usize| {
        cluster.members[at]
            .node
            .get("/info")
            .contains(&format!("\"leader\":\"{}\"", cluster.members[at].node.peer_address()))
    };
    let [second, third] = if leads(others[0]) { others } else { [others[1], others[0]] };
    push_in_vain(&mut cluster, second, "last");
    cluster.members[third].datastore.as_mut().unwrap().restart();
    [first, third].iter().for_each(|at| cluster.members[*at].node.launch());
    let mut spoiled = cluster.datastores().remove(first);
    until("the first leader has the push twice", || spoiled.ask("LLEN list") == Value::Integer(3));
    until("a third term has begun", || cluster.members[first].node.try_stat("has_leader") == Some(1));
    cluster.members[second].node.launch();
    until("the node answers", || cluster.members[second].node.try_stat("uptime").is_some());
    cluster.until_led();
    cluster.until_equal();
    let list = cluster.client(third).ask("LRANGE list 0 -1");
    assert_eq!(list.elements().iter().map(Value::text).collect::<Vec<_>>(), ["old", "repeated", "last"]);
}

#[test]
fn a_repeated_script_is_acknowledged_when_the_first_leader_has_its_undeclared_keys() {
    let Some((mut cluster, first)) = start(at_quorum(Shape::log(1, 2, 1)).line("timeout: 20000")) else { return };
    let (mut client, mut datastores, next) = (cluster.client(first), cluster.datastores(), 1 - first);
    // The script outlasts the patience of the first leader, and is quick at the next one.
    datastores[first].ask("SET seconds 4");
    let script = "local last = redis.call('TIME')[1] + (redis.call('GET', 'seconds') or 0) \
                  while tonumber(redis.call('TIME')[1]) < last do end return redis.call('INCR', 'n')";
    assert_eq!(client.call(["EVAL", script, "0"]), Value::Integer(1));
    // A follower applies a decision only after its commit.
    until("the other datastore has the write once", || datastores[next].ask("GET n").text() == "1");
    cluster.members[next].node.kill();
    cluster.members[next].datastore.as_mut().unwrap().restart();
    cluster.members[next].node.launch();
    until("the node answers", || cluster.members[next].node.try_stat("uptime").is_some());
    cluster.until_led();
    assert_eq!(client.ask("GET n").text(), "1");
}
