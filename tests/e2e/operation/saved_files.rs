//! Files as editors, Windows and deployment tools save them. Each gives the result of a clean file.

use std::fs;
use std::process::Command;

use dynomite_tests::node::dynomite;
use dynomite_tests::{Client, Datastore, Kind, Node, NodeOptions, Value, until};
use tempfile::TempDir;

const POOL: &str = "p:\n  listen: 127.0.0.1:1\n  dyn_listen: 127.0.0.1:2\n  stats_listen: 127.0.0.1:3\n  tokens: 0\n  \
                    servers: 127.0.0.1:4:1\n";

/// The text as Notepad saves it, and as PowerShell does.
fn saved_on_windows(text: &str) -> [Vec<u8>; 2] {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    [text.clone().into_bytes(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()]
}

/// Returns the path of the new file.
fn write(directory: &TempDir, name: &str, bytes: impl AsRef<[u8]>) -> String {
    let path = directory.path().join(name);
    fs::write(&path, bytes).expect("written");
    path.display().to_string()
}

/// Returns what `dynomite hash` prints about a key: its owner in every rack, and errors.
fn owners(directory: &TempDir, configuration: impl AsRef<[u8]>) -> String {
    let path = write(directory, "node.yml", configuration);
    let output = Command::new(dynomite()).args(["hash", "key", "-c", &path]).output().expect("it runs");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[test]
fn a_byte_order_mark_is_no_part_of_a_secret() {
    let directory = tempfile::tempdir().expect("a directory");
    let Some(redis) = Datastore::start_with(Kind::Redis, &["--requirepass", "secret"]) else { return };
    for bytes in saved_on_windows("secret\n") {
        let path = write(&directory, "secret", bytes);
        let options = NodeOptions::before(&redis).line(&format!("requirepass_file: {path}"));
        let node = Node::start_unchecked(options.line(&format!("admin_token_file: {path}")));
        until("it listens", || Client::try_connect(node.address()).is_ok());
        assert_eq!(node.client().ask("AUTH secret"), Value::ok());
        let headers = "Authorization: Bearer secret\r\nContent-Length: 0\r\n";
        assert_eq!(node.http("POST", "/state/standby", headers).0, 200);
    }
}

#[test]
fn seeds_are_read_in_the_forms_in_which_people_list_them() {
    let directory = tempfile::tempdir().expect("a directory");
    let (one, two) = ("127.0.0.2:8101:r2:localdc:5", "127.0.0.3:8101:r3:localdc:5");
    let wanted = owners(&directory, format!("{POOL}  dyn_seeds: [{one}, {two}]\n"));
    assert!(wanted.contains("127.0.0.2") && wanted.contains("127.0.0.3"), "{wanted}");
    let typed = [format!("{one} {two}"), format!("{one},{two}"), format!("- \"{one}\" # first\n- '{two}'\n")];
    for bytes in typed.map(String::into_bytes).into_iter().chain(saved_on_windows(&format!("{one}\n{two}\n"))) {
        let path = write(&directory, "seeds", &bytes);
        // A file that was written just now is read a second later.
        let file = fs::File::options().write(true).open(&path).expect("it is there");
        file.set_modified(std::time::UNIX_EPOCH).expect("set");
        let found = owners(&directory, format!("{POOL}  dyn_seed_provider: file_provider\n  dyn_seed_file: {path}\n"));
        assert_eq!(found, wanted, "{}", bytes.escape_ascii());
    }
}

#[test]
fn a_configuration_may_be_saved_on_windows_and_use_anchors_and_units() {
    let directory = tempfile::tempdir().expect("a directory");
    let wanted = owners(&directory, format!("{POOL}  rack: r7\n"));
    assert!(wanted.contains("r7"), "{wanted}");
    let text = format!(
        "common: &common\n  rack: r7\n  timeout: 1.5s\n{POOL}  <<: *common\n  hints_bytes_max: 64MB\n  preconnect: yes\n"
    );
    for bytes in saved_on_windows(&text) {
        assert_eq!(owners(&directory, bytes), wanted);
    }
}

#[test]
fn a_node_announces_the_values_of_environment_variables() {
    let options = NodeOptions::embedded(Kind::Redis);
    let host = options.host.0.to_string();
    let options = options.line("rack: rack-${ZONE}").line("advertise: ${POD_IP}");
    let node = Node::start(options.variable("ZONE", "b").variable("POD_IP", &host));
    let entry = node.get("/REST/v1/admin/get_seeds");
    assert_eq!(entry.trim(), format!("{}:rack-b:localdc:0", node.peer_address()));
}

#[test]
fn values_that_would_be_misread_are_refused() {
    let directory = tempfile::tempdir().expect("a directory");
    for (lines, cause) in [
        ("admin_token: null", "\"admin_token\" is null"),
        ("requirepass: ~", "\"requirepass\" is null"),
        ("advertise: ${NO_SUCH_VARIABLE}", "needs the environment variable NO_SUCH_VARIABLE"),
        ("rack: rack 2\n  enable_gossip: true", "cannot join a cluster by gossip"),
        ("rack: \"r\\n\"", "has the invisible character"),
        (&format!("requirepass_file: {}", write(&directory, "long", "x".repeat(1 << 20))), "is longer than"),
    ] {
        let path = write(&directory, "node.yml", format!("{POOL}  {lines}\n"));
        let output = Command::new(dynomite()).args(["-t", "-c", &path]).output().expect("it runs");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && errors.contains(cause), "{lines}: {errors}");
    }
}

#[test]
fn a_token_may_have_an_umlaut() {
    let node = Node::start(NodeOptions::embedded(Kind::Redis).line("admin_token: schlüssel"));
    let headers = |token: &str| format!("Content-Length: 0\r\nAuthorization: Bearer {token}\r\n");
    let status = |token| node.http("POST", "/v1/state?state=normal", &headers(token)).0;
    assert_eq!([status("schlüssel"), status("schlössel")], [200, 401]);
    dynomite_tests::site::run(&node.write_configuration(), "admin hot-keys", 0);
}
