//! Clients that write during a join, and the comparison of the datastores afterwards.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use dynomite_tests::until::holds_within;
use dynomite_tests::{Client, Cluster, Value, until};

pub const KEYS: usize = 20;

/// Counts, appends and pushes, which all show when something is executed twice or not at all.
fn write(client: &mut Client, number: usize) -> bool {
    let key = number % KEYS;
    [format!("INCR n:{key}"), format!("RPUSH l:{key} {number}"), format!("APPEND s:{key} {number},")]
        .iter()
        .all(|line| !client.ask(line).is_error())
}

/// Returns all that a datastore has, except the order of elements that different clients wrote at the same time.
fn content(datastore: &mut Client) -> Vec<String> {
    let mut content = vec![datastore.ask("DBSIZE").text()];
    for key in 0..KEYS {
        let mut list: Vec<String> =
            datastore.ask(&format!("LRANGE l:{key} 0 -1")).elements().iter().map(Value::text).collect();
        let text = datastore.ask(&format!("GET s:{key}")).text();
        let mut parts: Vec<&str> = text.split(',').collect();
        list.sort();
        parts.sort_unstable();
        content.push(format!(
            "{} {} {}",
            datastore.ask(&format!("GET n:{key}")).text(),
            list.join(" "),
            parts.join(" ")
        ));
    }
    content
}

/// Ends the clients, also when the test fails.
pub struct Stop<'a>(pub &'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs `act` while clients of these members write, then compares their datastores with that of `joining`.
pub fn under_load(cluster: &mut Cluster, members: &[usize], joining: usize, act: impl FnOnce(&mut Cluster)) {
    let (stop, written, errors) = (AtomicBool::new(false), AtomicU64::new(0), AtomicU64::new(0));
    let clients: Vec<Client> =
        members.iter().flat_map(|member| [cluster.client(*member), cluster.client(*member)]).collect();
    let writers = clients.len();
    thread::scope(|scope| {
        for (first, mut client) in clients.into_iter().enumerate() {
            let (stop, written, errors) = (&stop, &written, &errors);
            scope.spawn(move || {
                let mut number = first;
                while !stop.load(Ordering::Relaxed) {
                    errors.fetch_add((!write(&mut client, number)).into(), Ordering::Relaxed);
                    written.fetch_add(1, Ordering::Relaxed);
                    number += writers;
                }
            });
        }
        let stop = Stop(&stop);
        until("clients write", || written.load(Ordering::Relaxed) > 100);
        act(cluster);
        let before = written.load(Ordering::Relaxed);
        until("clients write on", || written.load(Ordering::Relaxed) > before + 100);
        drop(stop);
    });
    println!("{} writes, {} errors", written.load(Ordering::Relaxed) * 3, errors.load(Ordering::Relaxed));
    assert_eq!(errors.load(Ordering::Relaxed), 0);
    let datastore = |member: &usize| cluster.members[*member].datastore.as_ref().expect("it has one").client();
    let mut datastores: Vec<Client> = members.iter().chain([&joining]).map(datastore).collect();
    let mut contents = Vec::new();
    let is_same = holds_within(Duration::from_secs(5), || {
        contents = datastores.iter_mut().map(content).collect();
        contents.iter().all(|content| *content == contents[0])
    });
    let differences = |other: &Vec<String>| {
        let pairs = contents[0].iter().zip(other).filter(|(one, other)| one != other);
        pairs.map(|(one, other)| format!("{one}\n{other}\n")).collect::<String>()
    };
    assert!(is_same, "{}", contents.iter().map(differences).collect::<String>());
}
