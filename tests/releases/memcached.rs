//! A cluster of memcached with the log, whose nodes have stopped while the third rack lacked writes.
//!
//! memcached has no file of its own. Each host's file `items` has the meta commands that store its items again, with
//! their cas tokens. The last item has the positions of the log.

use std::fs;
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use dynomite_tests::{Client, until};

use super::facts::directory;
use super::log::{MEMCACHED, Site, host_directory};

const POSITIONS: &str = "dyn_o_mite:log:positions";
/// A key with a zero byte and a line end, in base64.
const BINARY: &str = "AP8NCg==";
const KEYS: [&str; 10] = ["kept", "counter", "deleted", "text", "touched", "lasting", BINARY, "stale", "won", "last"];
/// The only deadline of the sample. It is in January 2038, because memcached takes no later times.
const DEADLINE: u64 = 2_147_000_000;

fn items_file(release: &str, host: usize) -> PathBuf {
    host_directory(&directory(release).join(MEMCACHED), host).join("items")
}

/// Returns the commands that store an item as it is, or nothing if the item is missing.
fn dump(datastore: &mut Client, key: &str) -> Vec<u8> {
    let encoding = if key == BINARY { " b" } else { "" };
    datastore.send(format!("mg {key} f t c v{encoding}\r\n").as_bytes());
    let line = datastore.line();
    if line == "EN" {
        return Vec::new();
    }
    let words: Vec<&str> = line.split(' ').collect();
    let flag = |name: char| words.iter().find_map(|word| word.strip_prefix(name)).expect("a requested flag");
    let size: usize = words[1].parse().expect("a size");
    let data = datastore.bytes(size + 2);
    let mut deadline = 0;
    if let Ok(seconds) = flag('t').parse::<u64>() {
        let now = UNIX_EPOCH.elapsed().expect("a time").as_secs();
        assert!((now + seconds).abs_diff(DEADLINE) < 60, "{key}: {line}");
        deadline = DEADLINE;
    }
    let token = flag('c');
    if words.contains(&"Z") {
        return format!("mg {key} N{deadline} E{token}\r\n").into_bytes();
    }
    let mut commands = format!("ms {key} {size} F{} T{deadline} E{token}{encoding}\r\n", flag('f')).into_bytes();
    commands.extend(data);
    if words.contains(&"X") {
        commands.extend(format!("md {key} I E{token}\r\n").bytes());
    }
    commands
}

/// Call it only once for a datastore, because a read changes a stale item.
fn dump_client_items(datastore: &mut Client) -> Vec<u8> {
    KEYS.iter().flat_map(|key| dump(datastore, key)).collect()
}

/// Sends the writes, sets the key `last` to `round`, and waits until the first `hosts` datastores have that.
fn write(site: &Site, requests: &[&str], round: u8, hosts: usize) {
    let mut client = site.cluster.client(0);
    for request in requests {
        let reply = client.memcache(request);
        assert!(!reply.contains("ERROR") && !reply.starts_with('N'), "{request}: {reply}");
    }
    assert_eq!(client.memcache(&format!("set last 0 0 1\r\n{round}")), "STORED\r\n");
    for datastore in &mut site.cluster.datastores()[..hosts] {
        until("a replica has the writes", || has_round(datastore, round));
    }
}

fn has_round(datastore: &mut Client, round: u8) -> bool {
    datastore.memcache("mg last v") == format!("VA 1\r\n{round}\r\n")
}

/// Lets the daemon under test write the sample.
pub fn record(release: &str) {
    let mut site = Site::released(MEMCACHED);
    let first = [
        "set kept 1 0 1\r\nv",
        "set counter 0 0 3\r\n100",
        "set deleted 0 0 1\r\nv",
        "set text 4000000000 0 1\r\na",
        "set touched 0 0 1\r\nv",
        "set stale 0 0 1\r\nv",
    ];
    write(&site, &first, 1, 3);
    site.stop_rack(2);
    let later = [
        "incr counter 4",
        "delete deleted",
        "append text 0 0 1\r\nb",
        &format!("touch touched {DEADLINE}"),
        &format!("set lasting 2 {DEADLINE} 1\r\nv"),
        &format!("ms {BINARY} 3 b\r\n\0\r\n"),
        "md stale I",
        "mg won N0",
    ];
    write(&site, &later, 2, 2);
    site.stop_rack(1);
    site.stop_rack(0);
    site.save(release, MEMCACHED);
    for (host, datastore) in site.cluster.datastores().iter_mut().enumerate() {
        let items = [dump_client_items(datastore), dump(datastore, POSITIONS)].concat();
        fs::write(items_file(release, host), items).expect("written");
    }
}

/// Every replica must end with the items of the first host, and the third one must get them from the entries.
pub fn check(release: &str) {
    let items = |host| fs::read(items_file(release, host)).expect("the sample");
    let load = |datastores: &mut [Client]| {
        for (host, datastore) in datastores.iter_mut().enumerate() {
            datastore.send(&items(host));
            datastore.send(b"mn\r\n");
            let replies = String::from_utf8(datastore.through(b"MN\r\n")).expect("a text");
            assert!(replies.lines().all(|reply| reply.starts_with("HD") || reply == "MN"), "{replies}");
        }
        assert!(has_round(&mut datastores[2], 1));
    };
    let Some(site) = Site::restored(release, MEMCACHED, load) else { return };
    let recorded = items(0).escape_ascii().to_string();
    let (wanted, _) = recorded.split_once(&format!("ms {POSITIONS}")).expect("the sample has positions");
    for mut datastore in site.cluster.datastores() {
        until("a replica has the writes", || has_round(&mut datastore, 2));
        assert_eq!(dump_client_items(&mut datastore).escape_ascii().to_string(), wanted);
    }
    for (host, member) in site.cluster.members.iter().enumerate() {
        assert_eq!(member.node.client().memcache("incr counter 1"), format!("{}\r\n", 105 + host));
        assert_eq!(member.node.stat("keys_copied"), 0, "{}", member.node.log());
    }
    site.assert_log_kept();
}
