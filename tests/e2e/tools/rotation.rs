//! `init` changes the password, the certificates and the options of a running cluster, and no client is disconnected.

use std::fs;
use std::process::Command;

use dynomite_tests::address::CLIENT_PORT;
use dynomite_tests::site::Site;
use dynomite_tests::{Client, Value, need, until};

use super::load::{assert_has, under_load};
use super::{command, run};

#[test]
fn the_password_is_rotated_by_two_commands_under_load() {
    let root = tempfile::tempdir().unwrap();
    let mut site = Site::new(root.path().join("c"));
    let hosts = site.init(1);
    let Some(()) = site.start_healthy(&hosts) else { return };
    let (file, old) = (site.file(hosts[0]), site.read("password"));
    let accepted = |password: &str| {
        let nodes = hosts.iter().map(|host| Client::connect(host.port(CLIENT_PORT)));
        let all = nodes.chain(site.running.iter().map(|(_, datastore)| datastore.client()));
        all.map(|mut server| server.call(["AUTH", password])).filter(|reply| *reply == Value::ok()).count()
    };
    let written = under_load(site.client(hosts[1]), |_| {
        assert!(site.init_with("--rotate password --step begin", 0).contains("Step 1 of 2"));
        let (new, late) = (site.read("password.next"), site.file(hosts[2]).with_file_name("password"));
        let both = fs::read(&late).unwrap();
        fs::write(&late, &old).unwrap();
        assert!(
            site.init_with("--rotate password --step finish", 1)
                .contains(&format!("{} has not got the new password", hosts[2].0))
        );
        assert!(run(&file, "admin check", 0).contains("accepts more passwords than other nodes"));
        fs::write(&late, both).unwrap();
        until("all accept both passwords", || accepted(&new) == 6);
        assert_eq!(accepted(&old), 6);
        assert!(site.init_with("--rotate password --step finish", 0).contains("Step 2 of 2"));
        until("none accepts the old password", || accepted(&old) == 0);
        assert_eq!((accepted(&new), site.read("password")), (6, new));
    });
    // These datastores have no configuration file.
    assert!(run(&file, "admin check", 0).contains("at 3 nodes, the datastore has not saved the new password"));
    run(&file, "admin reload --all", 0);
    for (_, datastore) in &site.running {
        let mut datastore = datastore.client();
        datastore.call(["AUTH", &site.read("password")]);
        assert!(datastore.ask("CLIENT KILL TYPE normal").integer() > Some(0));
    }
    assert!(run(&file, "admin check --wait", 0).contains("0 problems, 0 warnings"));
    assert_has(&mut site.client(hosts[2]), written);
}

#[test]
fn a_new_shard_does_not_log_in_with_a_replaced_password() {
    let root = tempfile::tempdir().unwrap();
    let mut site = Site::new(root.path().join("c"));
    let hosts = site.init(2);
    let Some(()) = site.start_healthy(&hosts) else { return };
    let old = site.read("password");
    let mut datastores: Vec<Client> = site.running.iter().map(|(_, datastore)| datastore.client()).collect();
    let mut await_reply = |password: &str, is_accepted| {
        let agrees = |datastore: &mut Client| (datastore.call(["AUTH", password]) == Value::ok()) == is_accepted;
        until("the datastores have taken the step", || datastores.iter_mut().all(agrees));
    };
    site.init_with("--rotate password --step begin", 0);
    await_reply(&site.read("password.next"), true);
    site.init_with("--rotate password --step finish", 0);
    await_reply(&old, false);
    for datastore in &mut datastores {
        assert_eq!(datastore.ask("ACL LOG RESET"), Value::ok());
    }
    super::hosts::relocate(&site, hosts[0], 1234567);
    for datastore in &mut datastores {
        assert_eq!(datastore.ask("ACL LOG").elements(), []);
    }
}

#[test]
fn the_ca_is_replaced_by_three_commands_under_load() {
    let root = tempfile::tempdir().unwrap();
    let mut site = Site::new(root.path().join("c"));
    let hosts = site.init(1);
    let (Some(()), Some(openssl)) = (site.start(&hosts), need("openssl")) else { return };
    let (file, old) = (site.file(hosts[0]), site.read("ca.crt"));
    run(&file, "admin check --wait", 0);
    let verify = || {
        let mut command = Command::new(&openssl);
        command.args(["verify", "-x509_strict", "-CAfile", "ca.crt", "node.crt"]).current_dir(file.parent().unwrap());
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    let written = under_load(site.client(hosts[1]), |_| {
        for (step, name) in (1..).zip(["begin", "issue", "finish"]) {
            assert!(site.init_with(&format!("--rotate ca --step {name}"), 0).contains(&format!("Step {step} of 3")));
            verify();
            run(&file, "admin check", 0);
        }
        let before = site.read(&format!("{}/node.crt", hosts[0].0));
        site.init_with("--rotate certificates", 0);
        assert_ne!(site.read(&format!("{}/node.crt", hosts[0].0)), before);
        verify();
    });
    assert!(!site.read("ca.crt").contains(&old) && site.read("ca.crt").matches("BEGIN").count() == 1);
    assert_eq!(run(&file, "admin rolling-restart", 0).matches("is restarted").count(), 3);
    assert_has(&mut site.client(hosts[2]), written);

    fs::write(file.with_file_name("ca.crt"), old).unwrap();
    let line = format!(
        "PROBLEM  {}:8101: peer_tls: the files have changed and cannot be used: the certificate is not signed",
        hosts[0].0
    );
    until(&line, || String::from_utf8_lossy(&command(&file, "admin check").output().unwrap().stdout).contains(&line));
}

#[test]
fn a_ca_of_openssl_with_a_byte_order_mark_issues_certificates_that_openssl_accepts() {
    let (Some(openssl), root) = (need("openssl"), tempfile::tempdir().unwrap()) else { return };
    let (site, directory) = (Site::new(root.path().join("c")), root.path().join("c"));
    site.init_with("--tls d/r1=a", 0);
    let succeeds = |words: &str| {
        Command::new(&openssl).args(words.split(' ')).current_dir(&directory).output().unwrap().status.success()
    };
    assert!(succeeds(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /O=x/CN=own -keyout ca.key -out ca.crt"
    ));
    fs::write(directory.join("ca.crt"), format!("\u{feff}{}\r\n", site.read("ca.crt").replace('\n', "\r\n"))).unwrap();
    site.init_with("--force d/r2=b", 0);
    assert!(succeeds("verify -CAfile b/ca.crt b/node.crt"));
    fs::remove_file(directory.join("ca.key")).unwrap();
    std::os::unix::fs::symlink("/dev/zero", directory.join("ca.key")).unwrap();
    assert!(site.init_with("--force d/r3=c", 1).contains("ca.key is longer than"));
}

#[test]
fn an_option_changes_on_all_nodes_and_a_typo_is_named() {
    let root = tempfile::tempdir().unwrap();
    let mut site = Site::new(root.path().join("c"));
    let hosts = site.init(1);
    let Some(()) = site.start_healthy(&hosts) else { return };
    let (file, other) = (site.file(hosts[0]), site.file(hosts[1]));
    let append = |line: &str| fs::write(&other, fs::read_to_string(&other).unwrap() + line).unwrap();
    append("  # own words\n");
    assert!(site.init_with("--set hash=crc32", 1).contains("hash cannot change"));
    site.init_with("--set timeout=4s --set backlog=99", 0);
    assert!(fs::read_to_string(&other).unwrap().contains("# own words"));
    let check = run(&file, "admin check", 0);
    assert!(
        check.contains("a reload is pending for timeout")
            && check.contains("at 3 nodes, a restart is pending for backlog"),
        "{check}"
    );

    let valid = fs::read(&other).unwrap();
    append("  timeuot: 1\n");
    assert!(run(&file, "admin reload --all", 1).contains("no node was reloaded"));
    let refused = run(&file, "admin rolling-restart", 1);
    assert!(refused.contains("\"timeuot\" is unknown") && refused.contains("no node was restarted"), "{refused}");
    fs::write(&other, valid).unwrap();
    assert_eq!(run(&file, "admin reload --all", 0).matches("timeout: 5000 -> 4s").count(), 3);
    run(&file, "admin rolling-restart", 0);
    assert!(run(&file, "admin check", 0).contains("0 problems, 0 warnings"));

    run(&other, "admin consistency read=dc_one", 0);
    assert!(run(&file, "admin check", 0).starts_with(&format!("WARNING  {}:8101: its consistency levels", hosts[1].0)));
    assert!(site.init_with("--unset timeout", 0).contains("run `dynomite admin reload --all`"));
    assert!(site.init_with("--set workers=1", 0).contains("run `dynomite admin rolling-restart`"));
    assert!(!fs::read_to_string(&other).unwrap().contains("timeout"));
}

#[test]
fn a_named_step_is_taken_only_when_it_is_the_next_one() {
    let root = tempfile::tempdir().unwrap();
    let site = Site::new(root.path().join("c"));
    site.init(1);
    for (what, steps) in [("password", &["begin", "finish"][..]), ("ca", &["begin", "issue", "finish"])] {
        for step in steps {
            let said = site.init_with(&format!("--force --rotate {what}"), 1);
            assert!(said.contains(&format!("needs --step; the next step is {step}")), "{said}");
            let line = format!("--force --rotate {what} --step {step}");
            site.init_with(&line, 0);
            assert!(site.init_with(&line, 1).contains("nothing was written, because the next step is"));
        }
    }
}

#[test]
fn a_rotation_can_be_cancelled_only_after_its_first_step() {
    let root = tempfile::tempdir().unwrap();
    let site = Site::new(root.path().join("c"));
    let host = site.init(1)[0].0;
    for (what, file, second) in [("password", "password", " --step finish"), ("ca", "ca.crt", " --step issue")] {
        let rotate = |step: &str, code| site.init_with(&format!("--force --rotate {what}{step}"), code);
        let files = || [site.read(file), site.read(&format!("{host}/{file}"))];
        let before = files();
        rotate(" --step begin", 0);
        assert_ne!(files(), before);
        rotate(" --step cancel", 0);
        assert_eq!(files(), before);
        assert!(rotate(" --step cancel", 1).contains("the next step is begin"));
        rotate(" --step begin", 0);
        rotate(second, 0);
        assert!(rotate(" --step cancel", 1).contains("nothing was written"));
    }
}

#[test]
fn a_password_of_the_default_user_in_the_acl_file_stops_a_rotation() {
    let root = tempfile::tempdir().unwrap();
    let (mut site, acl) = (Site::new(root.path().join("c")), root.path().join("users.acl"));
    let hosts = site.init(1);
    fs::write(&acl, format!("user default on >{} ~* &* +@all", site.read("password"))).unwrap();
    site.init_with(&format!("--set acl_file={}", acl.display()), 0);
    let Some(()) = site.start_healthy(&hosts) else { return };
    let file = site.file(hosts[0]);
    assert!(site.init_with("--rotate password --step begin", 1).contains("has a password for the user default"));
    assert!(site.init_with("--rotate password --step begin --force", 0).contains("keep their passwords"));
    until("check warns", || run(&file, "admin check", 0).contains("at 3 nodes, the rotation does not reach clients"));
    fs::write(&acl, "user app on >other ~* +@all").unwrap();
    run(&file, "admin reload --all", 0);
    site.init_with("--rotate password --step finish", 0);
    assert_eq!(site.client(hosts[1]).ask("SET k v"), Value::ok());
}
