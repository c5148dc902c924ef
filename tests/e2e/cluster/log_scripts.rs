//! Clients' scripts with the log: their cost in the datastore, their replies, and the nodes that know them.

use dynomite_tests::datastore::with_newer;
use dynomite_tests::resp::request;
use dynomite_tests::{Client, Cluster, Datastore, Shape, Value, until};

use super::log_choice::start;

/// More uses than a script needs to be wrapped.
const USES: usize = 20;

fn info(datastore: &mut Client, field: &str) -> i64 {
    let info = datastore.ask("INFO memory stats").text();
    info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.parse().ok()).unwrap()
}

#[test]
fn a_script_takes_little_memory_and_its_recorder_is_sent_once() {
    let Some(cluster) = start(Shape::log(1, 2, 1)) else { return };
    let (mut client, mut datastores) = (cluster.client(0), cluster.datastores());
    for number in 0..1000 {
        let script = format!("return redis.call('SET', KEYS[1], {number})");
        assert_eq!(client.call(["EVAL", &script, "1", "k"]), Value::ok());
    }
    for datastore in &mut datastores {
        let memory = ["used_memory_scripts", "used_memory_vm_eval"].map(|field| info(datastore, field));
        println!("the scripts take {memory:?} bytes");
        assert!(memory.iter().sum::<i64>() < 2_000_000, "{memory:?}");
    }
    let mut received = || datastores.iter_mut().map(|one| info(one, "total_net_input_bytes")).collect::<Vec<_>>();
    let before = received();
    for number in 1..=500 {
        assert_eq!(client.call(["EVAL", "return redis.call('INCR', KEYS[1])", "1", "n"]), Value::Integer(number));
    }
    let each = received().iter().zip(before).map(|(after, before)| (after - before) / 500).max().unwrap();
    println!("an EVAL sends {each} bytes");
    assert!(each < 4000, "{each}");
}

fn replies_as_a_datastore() {
    let (Some(cluster), Some(lone)) = (start(Shape::log(1, 2, 1)), Datastore::redis()) else { return };
    let (mut client, mut lone) = (cluster.client(0), lone.client());
    let fails = "if ARGV[1] == 'call' then\n  redis.call('INCR')\nelseif ARGV[1] == 'name' then\n  x = y\nend\n";
    let counts = format!("local n = select('#', ...) + #ARGV\n{fails}return {{n, redis.call('INCR', KEYS[1])}}");
    let invalid = ["\nreturn (", "end, function()", "#!lua", "#!perl\nreturn 1", "#!lua flags=x\nreturn 1"];
    let valid = ["", "#!lua\n", "#!lua flags=no-writes\n"].map(|head| format!("{head}{counts}"));
    for script in valid.iter().map(String::as_str).chain(invalid) {
        for argument in ["call", "name"].into_iter().chain(["none"; USES]).chain(["call", "name"]) {
            let words = ["EVAL", script, "1", "n", argument];
            assert_eq!(client.call(words), lone.call(words), "{words:?}");
        }
    }
    let (eval, incr) = (request(["EVAL", &valid[0], "1", "n", "none"]), request(["INCR", "n"]));
    for requests in [vec![&eval], vec![&incr, &eval, &incr]] {
        cluster.datastores().iter_mut().for_each(|one| assert_eq!(one.ask("SCRIPT FLUSH"), Value::ok()));
        let bytes: Vec<u8> = requests.iter().copied().flatten().copied().collect();
        [&mut client, &mut lone].into_iter().for_each(|one| one.send(&bytes));
        requests.iter().for_each(|_| assert_eq!(client.reply(), lone.reply()));
    }
    cluster.until_equal();
}

#[test]
fn a_script_has_the_replies_of_a_lone_datastore_also_after_a_direct_flush() {
    replies_as_a_datastore();
    with_newer(replies_as_a_datastore);
}

fn digest_of(lone: &mut Client, script: &str) -> String {
    lone.call(["SCRIPT", "LOAD", script]).text()
}

#[test]
fn a_script_is_known_at_all_nodes_and_after_their_restart() {
    let (Some(mut cluster), Some(lone)) = (start(Shape::log(1, 3, 1)), Datastore::redis()) else { return };
    let scripts = ["return 1", "return 2", "return 3", "return 4"];
    let [loaded, sent, missed, unknown] = scripts.map(|script| digest_of(&mut lone.client(), script));
    assert_eq!(digest_of(&mut cluster.client(0), scripts[0]), loaded);
    assert_eq!(cluster.client(0).call(["EVAL", scripts[1], "1", "k"]), Value::Integer(2));
    let exist = cluster.client(1).call(["SCRIPT", "EXISTS", &sent, &unknown, &loaded]);
    assert_eq!(exist.elements(), [1, 0, 1].map(Value::Integer));
    let mut client = cluster.client(2);
    ["MULTI", &format!("EVALSHA {sent} 1 k")].iter().for_each(|line| _ = client.ask(line));
    assert_eq!(client.ask("EXEC").elements(), [Value::Integer(2)]);
    assert!(client.ask(&format!("EVALSHA {unknown} 1 k")).text().starts_with("NOSCRIPT"));

    assert_eq!(cluster.members[2].node.stop(), Some(0));
    assert_eq!(digest_of(&mut cluster.client(0), scripts[2]), missed);
    cluster.members[2].node.restart();
    cluster.until_connected();
    assert_eq!(cluster.client(2).ask(&format!("EVALSHA {missed} 1 k")), Value::Integer(3));

    let saved = |cluster: &Cluster| {
        let count = |mut one: Client| [one.ask("SELECT 15"), one.ask("HLEN dyn_o_mite:log:0:scripts")][1].integer();
        cluster.datastores().into_iter().filter_map(count).collect::<Vec<_>>()
    };
    let restart_all = |cluster: &mut Cluster| {
        cluster.members.iter_mut().for_each(|member| member.node.kill());
        cluster.members.iter_mut().for_each(|member| member.node.restart());
        cluster.until_led();
    };
    until("the scripts are saved", || saved(&cluster) == [3, 3, 3]);
    restart_all(&mut cluster);
    for member in 0..3 {
        let replies =
            [&loaded, &sent, &missed].map(|digest| cluster.client(member).ask(&format!("EVALSHA {digest} 1 k")));
        assert_eq!(replies, [1, 2, 3].map(Value::Integer));
    }
    cluster.until_connected();
    assert_eq!(cluster.client(1).ask("SCRIPT FLUSH"), Value::ok());
    until("the scripts are deleted", || saved(&cluster) == [0, 0, 0]);
    restart_all(&mut cluster);
    assert!(cluster.client(0).ask(&format!("EVALSHA {loaded} 1 k")).text().starts_with("NOSCRIPT"));
}

fn selects_and_loads_as_a_datastore() {
    let (Some(cluster), Some(lone)) = (start(Shape::log(1, 2, 1)), Datastore::redis()) else { return };
    let (mut client, mut lone) = (cluster.client(0), lone.client());
    for script in [
        "redis.call('select', 0) return redis.call('INCR', KEYS[1])",
        "redis.call('SELECT', 2) local n = redis.call('INCR', KEYS[1]) redis.call('SELECT', 0) return {n, redis.call('GET', KEYS[1])}",
        "redis.call('SELECT', '3') return redis.call('RPUSH', KEYS[1], 'e')",
        "return redis.pcall('SELECT', 'x').err ~= nil",
        "return loadstring(\"return redis.call('INCRBY', KEYS[1], 5)\")()",
    ] {
        for _ in 0..USES {
            let words = ["EVAL", script, "1", "n"];
            let (ours, theirs) = (client.call(words), lone.call(words));
            assert!(ours == theirs || ours.is_error() && theirs.is_error(), "{script}: {ours:?}, {theirs:?}");
        }
    }
    cluster.until_equal();
    for mut datastore in cluster.datastores() {
        for line in ["SELECT 0", "GET n", "SELECT 2", "GET n", "SELECT 3", "LLEN n"] {
            assert_eq!(datastore.ask(line), lone.ask(line), "{line}");
        }
    }
    lone.ask("SELECT 0");

    let locals: String = (0..190).map(|number| format!("local v{number} = {number}\n")).collect();
    let register = "redis.register_function('f', function(keys) return redis.call('INCR', keys[1]) end)";
    for body in [
        register.to_owned(),
        "redis.register_function('f', 'text')".to_owned(),
        "redis.register_function{function_name='f', callback='text'}".to_owned(),
        format!("{locals}{register}"),
        format!("local version = server.VALKEY_VERSION_NUM + 0\n{register}"),
        "local t = {function_name='f', callback=function(keys) return redis.call('INCRBY', keys[1], 2) end}\n\
         redis.register_function(t) t.function_name = 'g' redis.register_function(t)"
            .to_owned(),
    ] {
        let words = ["FUNCTION", "LOAD", "REPLACE", &format!("#!lua name=library\n{body}")];
        let (ours, theirs) = (client.call(words), lone.call(words));
        assert_eq!(ours.is_error(), theirs.is_error(), "{body}: {ours:?}, {theirs:?}");
        for line in ["FCALL f 1 c", "FCALL g 1 c"] {
            assert_eq!(client.ask(line), lone.ask(line), "{body}");
        }
    }
    cluster.until_equal();
}

#[test]
fn scripts_select_databases_and_libraries_load_as_in_a_lone_datastore() {
    selects_and_loads_as_a_datastore();
    with_newer(selects_and_loads_as_a_datastore);
}

#[test]
fn a_long_script_runs_once_at_a_quorum_level() {
    let shape = super::log_clients::at_level(Shape::log(1, 3, 1), "dc_quorum").line("timeout: 4000");
    let Some(cluster) = start(shape) else { return };
    let script = "local function now() local t = redis.call('TIME') return t[1] * 1000 + t[2] / 1000 end \
                  local began = now() while now() - began < 2300 do for _ = 1, 10000 do end end \
                  return redis.call('INCR', KEYS[1])";
    let leader = cluster.until_led();
    for (member, count) in [(leader, 1), ((leader + 1) % 3, 2)] {
        assert_eq!(cluster.client(member).call(["EVAL", script, "1", "n"]), Value::Integer(count));
    }
    cluster.until_equal();
}

/// Each node runs scripts in each shard. A duplicate would arrive in place of the next message.
pub fn check_messages(cluster: &Cluster) {
    let script = "redis.call('INCR', KEYS[1]) redis.call('PUBLISH', 'unlocked', ARGV[1]) return ARGV[1]";
    let mut subscribers: Vec<_> = (0..cluster.members.len()).map(|member| cluster.client(member)).collect();
    for subscriber in &mut subscribers {
        subscriber.ask("SUBSCRIBE unlocked");
    }
    for member in 0..cluster.members.len() {
        let mut client = cluster.client(member);
        for number in 0..8 {
            let (key, text) = (format!("lock{number}"), format!("{member}/{number}"));
            let eval = request(["EVAL", script, "1", &key, &text]);
            client.send(&[eval.clone(), request(["MULTI"]), eval, request(["EXEC"])].concat());
            let replies = [(); 4].map(|()| client.reply());
            assert_eq!(replies[0].text(), text);
            assert_eq!(replies[3].elements(), &replies[..1]);
            for subscriber in &mut subscribers {
                assert_eq!([(); 2].map(|()| subscriber.reply().elements()[2].text()), [text.as_str(); 2]);
            }
        }
    }
}
