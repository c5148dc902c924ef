//! The cost of clients' scripts in the datastore, and their errors in the runner and when they are wrapped.

use dynomite_tests::datastore::with_newer;
use dynomite_tests::resp::request;
use dynomite_tests::{Client, Datastore, Shape, Value};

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
