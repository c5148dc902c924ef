//! The page at /ui in a real browser: what it shows, at a desk and on a phone, light and dark, for eyes and for keyboards.

use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use dynomite_tests::need::{need, skip, target, tools};
use dynomite_tests::{Cluster, Kind, Node, NodeOptions, Shape, Value, until};

/// Returns the command that runs a script of `clients` with Chromium. `None`: the test is skipped.
fn browser(script: &str) -> Option<Command> {
    let (node, chromium) = (need("node")?, need("chromium")?);
    let modules = tools().join("node/node_modules");
    if !modules.join("playwright-core").is_dir() || !modules.join("axe-core").is_dir() {
        skip("playwright-core and axe-core are not installed");
        return None;
    }
    let mut command = Command::new(node);
    command.env("NODE_PATH", modules).arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/clients").join(script));
    command.arg(chromium);
    Some(command)
}

#[track_caller]
fn check_page(mut browser: Command, node: &Node, arguments: impl IntoIterator<Item = String>) {
    let screenshots = target().join("screenshots");
    std::fs::create_dir_all(&screenshots).expect("a directory");
    browser.arg(format!("http://{}/ui", node.stats_address())).arg(screenshots);
    let output = browser.args(arguments).output().expect("node starts");
    let said = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && said.ends_with("fine\n"), "{said}");
}

fn overview(node: &Node) -> serde_json::Value {
    serde_json::from_str(&node.get("/v1/overview")).expect("JSON")
}

#[test]
fn the_page_shows_the_cluster() {
    let Some(browser) = browser("page.js") else { return };
    let Some(cluster) = Cluster::start(Shape::embedded(2, 2, 1).line("large_request_bytes: 10000")) else { return };
    let mut client = cluster.client(0);
    // A key that would be a picture with a script if it were taken for HTML.
    let hot = "<img/src=x/onerror=alert(1)>";
    assert_eq!(client.ask(&format!("SET large {}", "x".repeat(20_000))), Value::ok());
    until("it is known as a hot key", || {
        (0..100).for_each(|_| _ = client.ask(&format!("GET {hot}")));
        cluster.members[0].node.get("/v1/hot-keys").contains("onerror")
    });
    let addresses = cluster.members.iter().map(|member| member.node.peer_address().to_string());
    let texts =
        ["dc0/rack0", "normal", hot, "large", "The kernel has served 0 of", "the fast path was off"].map(str::to_owned);
    // A key is listed only while it is hot, and a browser can take long to start.
    std::thread::scope(|scope| {
        let (_checking, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(Duration::from_millis(100)) == Err(RecvTimeoutError::Timeout) {
                (0..100).for_each(|_| _ = client.ask(&format!("GET {hot}")));
            }
        });
        check_page(browser, &cluster.members[0].node, addresses.chain(texts));
    });
}

#[test]
fn the_page_puts_a_lost_node_first() {
    let Some(browser) = browser("page_outage.js") else { return };
    let Some(mut cluster) = Cluster::start(Shape::plain(1, 3, 1)) else { return };
    let mut client = cluster.client(0);
    (0..25).for_each(|key| assert_eq!(client.ask(&format!("SET key{key} value")), Value::ok()));
    cluster.until_equal();
    cluster.members[2].node.kill();
    // The reload logs this value, which must stay text.
    cluster.members[0].node.settings.lines.push("stats_names: ['<img/src=x>']".to_owned());
    let [shown, busy, lost] = [0, 1, 2].map(|member| &cluster.members[member].node);
    until("the loss is noticed", || shown.stat("peers_down") == 1 && busy.stat("peers_down") == 1);
    // This job cannot end while the rack is away.
    busy.post("/v1/repair?from=rack2");
    shown.write_configuration();
    shown.post("/v1/reload");
    until("the node has two samples, and its check has all facts", || {
        client.ask("GET key0");
        let overview = overview(shown);
        overview["history"]["read_p99"]
            .as_array()
            .is_some_and(|samples| samples.len() >= 2 && samples.iter().any(|p99| p99.is_u64()))
            && overview["health"]["jobs"][0].is_object()
    });
    check_page(browser, shown, [lost, busy].map(|node| node.peer_address().to_string()));
}

#[test]
fn the_page_shows_a_rebuild_as_planned_work() {
    let Some(browser) = browser("page_rebuild.js") else { return };
    let Some(cluster) = Cluster::start(Shape::log(1, 3, 1).line("heal_keys_per_second: 50")) else { return };
    let pairs = (0..5000).flat_map(|key| [format!("k{key}"), key.to_string()]);
    assert_eq!(cluster.client(0).call(["MSET".to_owned()].into_iter().chain(pairs)), Value::ok());
    until("the replica has the keys", || cluster.datastores()[2].ask("DBSIZE") == Value::Integer(5000));
    let [shown, rebuilt] = [0, 2].map(|member| &cluster.members[member].node);
    rebuilt.post("/v1/rebuild");
    until("the rebuild advances", || overview(shown)["health"]["jobs"][0]["percent"].as_u64() >= Some(2));
    check_page(browser, shown, [rebuilt.peer_address().to_string()]);
}

#[test]
fn the_page_shows_names_of_keys_only_after_the_token() {
    let Some(browser) = browser("page_token.js") else { return };
    let options = NodeOptions::embedded(Kind::Redis).line("admin_token: hush");
    let node = Node::start(options.line("large_request_bytes: 10000"));
    assert_eq!(node.client().ask(&format!("SET session7 {}", "x".repeat(20_000))), Value::ok());
    check_page(browser, &node, ["hush", "session7"].map(str::to_owned));
}

#[test]
fn the_overview_does_not_wait_for_a_frozen_member() {
    let cluster = Cluster::start(Shape::embedded(1, 2, 1)).expect("embedded datastores");
    let [shown, frozen] = [0, 1].map(|member| &cluster.members[member].node);
    frozen.process().pause();
    shown.post(&format!("/v1/peers?action=down&peer={}", frozen.peer_address()));
    until("the member is down", || shown.stat("peers_down") == 1);
    let mut health = overview(shown)["health"].take();
    assert!(health.is_null(), "no survey runs before the first look, and the reply waits for none: {health}");
    until("the survey has ended", || {
        health = overview(shown)["health"].take();
        health.is_object()
    });
    let finding = format!(r#""subject":"{}","finding":"the node is down""#, frozen.peer_address());
    assert!(health.to_string().contains(&finding), "{health}");
    assert_eq!(health["check"]["healthy"], false);
}
