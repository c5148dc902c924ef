//! The test suites of memcached's client libraries, through three racks with the log.

use std::net::SocketAddr;
use std::process::Command;

use dynomite_tests::need::{need, tools};
use dynomite_tests::{Cluster, Shape};

use crate::clients::python;

/// Calls `check` at both usual levels, with a node that is not the leader.
fn with_follower(check: impl Fn(SocketAddr)) {
    for level in ["dc_one", "dc_quorum"] {
        println!("at {level}");
        let shape = Shape::memcached_log(1, 3, 1)
            .line(&format!("read_consistency: {level}"))
            .line(&format!("write_consistency: {level}"));
        let Some(cluster) = Cluster::start(shape) else { return };
        check(cluster.members[(cluster.until_led() + 1) % 3].node.address());
    }
}

/// Returns the exit code and all output.
fn run(command: &mut Command) -> (Option<i32>, String) {
    let output = command.output().expect("the suite starts");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[test]
fn memccapable_passes_with_the_text_protocol() {
    let Some(program) = need("memccapable") else { return };
    with_follower(|node| {
        let (host, port) = (node.ip().to_string(), node.port().to_string());
        let (code, said) = run(Command::new(&program).args(["-a", "-v", "-h", &host, "-p", &port]));
        assert!(code == Some(0) && said.contains("All tests passed"), "{said}");
    });
}

/// `test_misc` ends with `cache_memlimit`, which a node refuses because it configures a single process.
#[test]
fn the_integration_tests_of_pymemcache_pass_except_for_cache_memlimit() {
    with_follower(|node| {
        let Some(mut pytest) = python("pymemcache, pytest") else { return };
        pytest.current_dir(tools().join("python/pymemcache/test"));
        // pytest cuts the lines of its summary at the terminal's width.
        pytest.env("COLUMNS", "300").env("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1");
        pytest.args([
            "-m",
            "pytest",
            "test_integration.py",
            "-rpfE",
            "--tb=no",
            "--color=no",
            "-p",
            "no:cacheprovider",
        ]);
        pytest.args([
            "-o",
            "markers=integration",
            &format!("--server={}", node.ip()),
            &format!("--port={}", node.port()),
        ]);
        let (code, said) = run(&mut pytest);
        let is_refusal = |line: &str| line.contains("::test_misc[") && line.contains("cache_memlimit is not served");
        let mut failures = said.lines().filter(|line| line.starts_with("FAILED") || line.starts_with("ERROR"));
        assert!(code == Some(1) && failures.all(is_refusal), "{said}");
        assert!(said.lines().any(|line| line.starts_with("PASSED") && line.contains("::test_cas[")), "{said}");
    });
}
