//! A page of another site in an operator's browser: it reaches the stats port, and changes nothing.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::time::Duration;

use dynomite_tests::need::need;
use dynomite_tests::{Kind, Node, NodeOptions};

/// Serves this page at every path, for as long as the test process lives.
fn serve(page: String) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let _ = stream.set_read_timeout(Some(Duration::from_secs(1)));
            let _ = stream.read(&mut [0; 4096]);
            let head = format!("HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Length: {}\r\n", page.len());
            let _ = stream.write_all(format!("{head}Connection: close\r\n\r\n{page}").as_bytes());
        }
    });
    address
}

#[test]
fn a_page_of_another_origin_changes_nothing() {
    let Some(chromium) = need("chromium") else { return };
    let node = Node::start(NodeOptions::embedded(Kind::Redis));
    let port = node.stats_address();
    let page = format!(
        "<body><img src='http://{port}/state/standby'><script>
        const ask = (path, how) => fetch('http://{port}' + path, how).then(() => 'sent', () => 'refused');
        Promise.all([
            ask('/state/standby', {{mode: 'no-cors'}}),
            ask('/v1/state?state=standby', {{method: 'POST', mode: 'no-cors'}}),
            ask('/v1/state', {{method: 'POST', mode: 'no-cors', body: 'state=standby'}}),
            ask('/v1/state', {{method: 'POST', headers: {{'Content-Type': 'application/json'}}, body: '{{}}'}}),
        ]).then(ends => document.body.append('asked: ' + ends.join(' ')));
        </script>"
    );
    let before = node.stat("admin_requests");
    let profile = tempfile::tempdir().expect("a directory");
    let mut command = Command::new(chromium);
    command.args(["--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--timeout=15000"]);
    command.args(["--virtual-time-budget=10000", "--dump-dom"]).arg(format!("http://{}/", serve(page)));
    command.arg(format!("--user-data-dir={}", profile.path().display()));
    let output = command.output().expect("it runs");
    let shown = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(shown.contains("asked: "), "{shown}\n{}", String::from_utf8_lossy(&output.stderr));
    assert!(node.stat("admin_requests") > before + 3, "the requests have arrived: {shown}");
    assert_eq!(node.get("/state/get_state"), "State: NORMAL\n");
}
