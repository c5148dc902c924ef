//! SELECT: several databases at a single node, in one rack, and with the log.

use dynomite_tests::cluster::Placement;
use dynomite_tests::datastore::with_newer;
use dynomite_tests::random::{Random, seed};
use dynomite_tests::resp::words;
use dynomite_tests::site::run;
use dynomite_tests::{Client, Cluster, Datastore, Kind, Node, NodeOptions, Shape, Value, until};

use super::join::{newcomer, until_job};
use super::log_choice::{add, gossiping, restart_as_auto, start, start_plain};

/// `K` is a key and `D` a database. The requests of one entry stay together.
const REQUESTS: &[&str] = &[
    "SELECT D",
    "SELECT D",
    "SELECT D",
    "INCR nK",
    "GET nK",
    "MSET sK a sK b",
    "MGET sK sK nK",
    "DEL sK nK",
    "RPUSH lK a b",
    "BLPOP lK 0.01",
    "RPUSH {lK}a x;RENAME {lK}a {lK}b;LLEN {lK}b",
    "XADD xK MAXLEN 3 1-* f v;XREAD BLOCK 1 STREAMS xK 0",
    "MULTI;INCR nK;EXEC",
    "WATCH w;SELECT D;SET w 1;MULTI;INCR w;EXEC",
    "EVAL return{redis.call('incr',KEYS[1]),redis.call('incr',KEYS[1])} 1 nK",
    "FCALL twice 1 nK",
    "HELLO 3;GET nK;HELLO 2",
    "DBSIZE",
    "KEYS w",
    "RESET",
];
const LIBRARY: &str = "#!lua name=l\nredis.register_function('twice', function(keys) \
    redis.call('INCR', keys[1]) return redis.call('INCR', keys[1]) end)";

fn in_database(mut client: Client, number: u32) -> Client {
    assert_eq!(client.ask(&format!("SELECT {number}")), Value::ok());
    client
}

fn compare_with_redis(shape: Shape, has_log: bool) {
    let Some(cluster) = Cluster::start(shape.line("hash_tag: \"{}\"")) else { return };
    if has_log {
        cluster.until_led();
    }
    check_replies(&cluster);
}

pub fn check_replies(cluster: &Cluster) {
    let password = cluster.members[0].node.password();
    let Some(redis) = Datastore::start_with(Kind::Redis, &["--requirepass", password.unwrap_or_default()]) else {
        return;
    };
    let (mut random, mut clients) =
        (Random::from_seed(seed()), [redis.client().logged_in(password), cluster.client(0)]);
    clients.iter_mut().for_each(|client| assert_eq!(client.call(["FUNCTION", "LOAD", LIBRARY]).text(), "l"));
    for _ in 0..150 {
        let mut lines: Vec<String> = Vec::new();
        for _ in 0..=random.below(6) {
            let entry = if random.one_in(40) {
                random.pick(&["FLUSHDB", "FLUSHDB", "FLUSHALL"])
            } else {
                random.pick(REQUESTS)
            };
            let (key, database) = (random.below(4).to_string(), random.pick(&["0", "1", "14"]));
            let fill = |word: &str| match word {
                "D" => database.to_owned(),
                _ if word.starts_with(['n', 's', 'l', 'x', '{']) => word.replace('K', &key),
                _ => word.to_owned(),
            };
            lines.extend(entry.split(';').map(|line| line.split(' ').map(fill).collect::<Vec<_>>().join(" ")));
            if entry == "RESET"
                && let Some(password) = password
            {
                lines.extend(["GET n0".to_owned(), format!("AUTH {password}")]);
            }
        }
        let [reference, client] = &mut clients;
        client.send(&lines.iter().flat_map(|line| words(line)).collect::<Vec<u8>>());
        for line in &lines {
            // Redis gets no pipeline, because it closes a client that RESET logs out while replies are unsent.
            let (wanted, got) = (reference.ask(line), client.reply());
            if !line.starts_with("HELLO") {
                assert_eq!(got, wanted, "{line} in {lines:?}");
            }
        }
    }
    cluster.until_equal();
}

#[test]
fn a_single_node_replies_as_redis_does() {
    compare_with_redis(Shape::redis(1, 1, 1), false);
}

#[test]
fn one_rack_replies_as_redis_does() {
    compare_with_redis(Shape::redis(1, 1, 3), false);
}

#[test]
fn three_racks_reply_as_redis_does() {
    let shape = || Shape::log(1, 3, 1).line("write_consistency: dc_quorum");
    compare_with_redis(shape(), true);
    with_newer(|| compare_with_redis(shape(), true));
}

#[test]
fn racks_of_two_nodes_reply_as_redis_does() {
    compare_with_redis(Shape::log(1, 2, 2).line("write_consistency: dc_quorum"), true);
}

/// Gives the same keys another value in each of three databases.
fn fill(cluster: &Cluster) {
    for database in [0, 1, 14] {
        let pairs = (0..1500).flat_map(|key| [format!("k{key}"), database.to_string()]);
        assert_eq!(
            in_database(cluster.client(0), database).call(["MSET".to_owned()].into_iter().chain(pairs)),
            Value::ok()
        );
    }
}

/// Waits until the datastores have this many copies of each key, and the last node reads them.
#[track_caller]
fn until_filled(cluster: &Cluster, copies: i64) {
    for database in [0, 1, 14] {
        let size = |datastore| in_database(datastore, database).ask("DBSIZE").integer().unwrap();
        until("each key is at its owners", || cluster.datastores().into_iter().map(size).sum::<i64>() == copies * 1500);
        let mut client = in_database(cluster.client(cluster.members.len() - 1), database);
        let values = client.call(["MGET".to_owned()].into_iter().chain((0..1500).map(|key| format!("k{key}"))));
        assert_eq!(values.elements(), vec![Value::bulk(database.to_string()); 1500]);
    }
}

#[test]
fn a_rebuild_and_a_join_copy_every_database() {
    let Some(mut cluster) = start(gossiping(2, 1)) else { return };
    fill(&cluster);
    until_filled(&cluster, 2);
    cluster.members[1].datastore.as_mut().unwrap().restart();
    until_filled(&cluster, 2);
    add(&mut cluster, (0, 1 << 31), Datastore::redis().unwrap());
    cluster.until_led();
    until("the previous owner has deleted keys", || cluster.members[0].node.stat("keys_deleted") > 0);
    until_filled(&cluster, 2);
}

#[test]
fn a_join_in_one_rack_moves_every_database_under_writes() {
    let Some(mut cluster) = Cluster::start(Shape::redis(1, 1, 2).line("enable_gossip: true")) else { return };
    fill(&cluster);
    let (mut client, mut count) = (in_database(cluster.client(0), 5), 0);
    let place = Placement { token: 1 << 30, ..cluster.members[0].place.clone() };
    let Some(new) = newcomer(&cluster, place, "") else { return };
    until("the node has joined", || {
        for key in 0..20 {
            assert_eq!(client.ask(&format!("INCR n{key}")), Value::Integer(count + 1));
        }
        count += 1;
        new.node.try_stat("fills").is_some() && new.node.get("/readyz").starts_with("OK")
    });
    until_job(&new.node, "join", "done");
    cluster.members.push(new);
    until_filled(&cluster, 1);
    assert!(in_database(cluster.datastores().remove(2), 1).ask("DBSIZE").integer() > Some(0));
    (0..20).for_each(|key| assert_eq!(client.ask(&format!("GET n{key}")).text(), count.to_string()));
}

#[test]
fn a_repair_and_a_backup_cover_every_database() {
    let (Some(old), Some(new)) = (start(Shape::log(1, 3, 1)), start(Shape::log(1, 2, 2))) else { return };
    fill(&old);
    until_filled(&old, 3);
    let mut damaged = in_database(old.datastores().remove(1), 14);
    assert_eq!([damaged.ask("DEL k1"), damaged.ask("APPEND k2 x")], [1, 3].map(Value::Integer));
    run(&old.members[1].node.write_configuration(), "admin repair", 0);
    until("the keys are repaired", || damaged.ask("MGET k1 k2").elements() == [Value::bulk("14"), Value::bulk("14")]);
    until_filled(&old, 3);
    old.datastores().iter_mut().for_each(|datastore| _ = datastore.ask("CONFIG SET repl-diskless-sync-delay 0"));
    let directory = tempfile::tempdir().unwrap();
    run(&old.members[0].node.write_configuration(), &format!("backup {}", directory.path().display()), 0);
    run(&new.members[0].node.write_configuration(), &format!("restore {} --yes", directory.path().display()), 0);
    until_filled(&new, 2);
}

#[test]
fn databases_that_are_not_served_are_left_alone() {
    let Some(mut cluster) = start(gossiping(2, 1).line("database: 2").line("databases: 2")) else { return };
    let mut client = in_database(cluster.client(0), 1);
    assert_eq!(client.ask("SET k second"), Value::ok());
    assert!(client.ask("INFO keyspace").text().contains("db1:keys=1"));
    assert!(client.ask("CLIENT INFO").text().contains(" db=1 "));
    let datastore = Datastore::redis().unwrap();
    let mut foreign = [0, 4].map(|number| in_database(datastore.client(), number));
    foreign.iter_mut().for_each(|client| assert_eq!(client.ask("SET foreign 1"), Value::ok()));
    let mut served = in_database(datastore.client(), 3);
    add(&mut cluster, (2, 0), datastore);
    cluster.until_led();
    assert_eq!(served.ask("GET k").text(), "second");
    assert_eq!(client.ask("FLUSHALL"), Value::ok());
    until("the flush has arrived", || served.ask("DBSIZE") == Value::Integer(0));
    assert_eq!(foreign.map(|mut client| client.ask("GET foreign").text()), ["1", "1"]);
    assert_eq!(client.ask("SELECT 2").text(), "ERR DB index is out of range: this node serves the databases 0 to 1");
}

#[test]
fn plain_replication_refuses_other_databases_until_the_log_is_back() {
    let Some(mut cluster) = start_plain(Shape::log(1, 2, 1)) else { return };
    let mut client = in_database(cluster.client(0), 1);
    assert!(client.ask("SET k v").text().contains("plain replication serves only database 0"));
    let replies = ["MULTI", "INCR n", "EXEC"].map(|line| client.ask(line).text());
    assert!(replies[2].starts_with("EXECABORT"), "{replies:?}");
    restart_as_auto(&mut cluster.members[1].node);
    cluster.until_led();
    assert_eq!([client.ask("INCR n"), cluster.client(0).ask("DBSIZE")], [1, 0].map(Value::Integer));
}

#[test]
fn a_database_that_the_datastore_or_the_user_lacks_gets_no_request() {
    let Some(datastore) = Datastore::start_with(Kind::Redis, &["--databases", "3"]) else { return };
    let users = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&users, "user default on nopass ~* &* +@all\nuser app on >secret ~* +@all db=0,2\n").unwrap();
    let node = Node::start(NodeOptions::before(&datastore).line(&format!("acl_file: {}", users.path().display())));
    let mut client = in_database(node.client(), 1);
    let lines = ["SELECT 3", "SET k v", "SELECT 1", "AUTH app secret", "SET k v", "SELECT 1", "SELECT 2", "SET k v"];
    let codes = lines.map(|line| client.ask(line).text().split(' ').next().unwrap().to_owned());
    assert_eq!(codes, ["ERR", "ERR", "OK", "OK", "NOPERM", "NOPERM", "OK", "OK"]);
    assert_eq!(datastore.client().ask("INFO keyspace").text().matches("db").count(), 1);
}

#[test]
fn a_second_rack_copies_every_database_before_it_is_ready_also_after_a_kill() {
    let Some(cluster) = Cluster::start(Shape::redis(1, 1, 2).line("enable_gossip: true")) else { return };
    let mut client = cluster.client(0);
    client.ask("SELECT 3");
    (0..1000).for_each(|key| assert_eq!(client.ask(&format!("SET k{key} 1 EX 900")), Value::ok()));
    let place = dynomite_tests::cluster::Placement { rack: 1, ..cluster.members[0].place.clone() };
    let Some(mut new) = super::join::newcomer(&cluster, place, "heal_keys_per_second: 500") else { return };
    let mut datastore = new.datastore.as_ref().unwrap().client();
    datastore.ask("SELECT 3");
    until("the copy has begun", || datastore.ask("DBSIZE").integer() > Some(0));
    new.node.kill();
    new.node.launch();
    new.node.until_ready();
    assert_eq!(datastore.ask("DBSIZE"), Value::Integer(1000));
}
