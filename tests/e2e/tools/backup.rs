//! `dynomite backup` and `dynomite restore`.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;

use dynomite_tests::datastore::with_newer;
use dynomite_tests::{Cluster, Datastore, Kind, Node, Shape, Value};

use super::{command, fill, read_all, run};

fn start(shape: Shape, is_diskless: bool) -> Option<Cluster> {
    let cluster = Cluster::start(shape)?;
    let setting =
        format!("CONFIG SET repl-diskless-sync-delay 0 repl-diskless-sync {}", if is_diskless { "yes" } else { "no" });
    cluster.datastores().iter_mut().for_each(|datastore| assert_eq!(datastore.ask(&setting), Value::ok()));
    run(&cluster.members[0].node.write_configuration(), "admin check --wait", 0);
    Some(cluster)
}

fn restore_into_another_shape(is_diskless: bool, other: &Shape) {
    let Some(old) = start(Shape::log(1, 2, 2).line("write_consistency: dc_quorum"), is_diskless) else { return };
    let Some(new) = start(other.clone(), is_diskless) else { return };
    fill(&mut old.client(0));
    old.until_equal();
    let wanted = read_all(&mut old.client(0));
    // Both nodes of the rack have these keys, as before `admin cleanup`. The owner's value counts.
    for key in (0..20).map(|number| format!("key{number}")).chain(["deleted".to_owned()]) {
        old.datastores()[1 - old.owners(&key)[0]].ask(&format!("SET {key} stale"));
    }
    let directory = tempfile::tempdir().unwrap();
    let (path, file) = (directory.path().display(), new.members[0].node.write_configuration());
    run(&old.members[0].node.write_configuration(), &format!("backup {path}"), 0);

    assert_eq!(new.client(0).ask("MSET key1 newer hash of-another-type"), Value::ok());
    let restore = format!("restore {path} --server {}", old.members[0].datastore.as_ref().unwrap().program().display());
    let refused = run(&file, &restore, 1);
    assert!(
        refused.contains("has 306 keys and 1 function libraries") && refused.contains("overwrites 2 keys"),
        "{refused}"
    );
    assert_eq!(new.client(0).ask("DBSIZE"), Value::Integer(2));
    run(&file, &format!("{restore} --yes"), 0);
    new.until_equal();
    assert_eq!(read_all(&mut new.client(1)), wanted);
    assert_eq!(new.client(1).ask("FCALL f 1 key5"), Value::Integer(6));
    new.until_equal();
}

#[test]
fn a_backup_is_restored_into_a_plain_cluster_of_another_shape() {
    restore_into_another_shape(false, &Shape::redis(1, 1, 3));
}

#[test]
fn a_backup_of_newer_datastores_is_restored_into_a_cluster_with_the_log() {
    with_newer(|| restore_into_another_shape(true, &Shape::log(1, 2, 1)));
}

#[test]
fn a_restore_outlasts_a_lost_quorum_and_a_restart_of_its_node() {
    let Some(mut cluster) = start(Shape::log(1, 3, 1).line("write_consistency: dc_quorum"), true) else { return };
    fill(&mut cluster.client(0));
    cluster.until_equal();
    let (wanted, directory) = (read_all(&mut cluster.client(0)), tempfile::tempdir().unwrap());
    let (path, file) = (directory.path().display(), cluster.members[0].node.write_configuration());
    run(&file, &format!("backup {path}"), 0);
    assert_eq!(cluster.client(0).ask("FLUSHALL"), Value::ok());
    cluster.until_equal();

    let mut restore = command(&file, &format!("restore {path}"));
    let mut restore = restore.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(restore.stdout.take().unwrap()).lines();
    let mut says = |text: &str| assert!(lines.any(|line| line.unwrap().contains(text)), "{text}");
    says("It overwrites 0 keys");
    cluster.members[1..].iter().for_each(|member| member.node.process().pause());
    restore.stdin.take().unwrap().write_all(b"yes\n").unwrap();
    says("The restore is interrupted, and tries again");
    cluster.members[0].node.kill();
    cluster.members[1..].iter().for_each(|member| member.node.process().resume());
    cluster.members[0].node.launch();
    says("306 keys and 1 function libraries are restored");
    assert!(restore.wait().unwrap().success());
    run(&file, "admin check --wait", 0);
    cluster.until_equal();
    assert_eq!(read_all(&mut cluster.client(1)), wanted);
}

#[test]
fn a_damaged_backup_changes_nothing() {
    let Some(mut cluster) = start(Shape::log(1, 2, 2), true) else { return };
    let directory = tempfile::tempdir().unwrap();
    let (path, file) = (directory.path().display(), cluster.members[0].node.write_configuration());
    fill(&mut cluster.client(0));
    run(&file, &format!("backup {path}"), 0);
    assert!(run(&file, &format!("backup {path}"), 1).contains("is not empty"));
    assert_eq!(cluster.client(0).ask("FLUSHALL"), Value::ok());
    let files: Vec<_> = fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert_eq!(files.len(), 5, "{files:?}");
    for damaged in files {
        let whole = fs::read(&damaged).unwrap();
        let mut flipped = whole.clone();
        flipped[whole.len() / 2] ^= 1;
        for content in [Some(&flipped[..]), Some(&whole[..whole.len() / 2]), None] {
            content.map_or_else(|| fs::remove_file(&damaged), |bytes| fs::write(&damaged, bytes)).unwrap();
            assert!(run(&file, &format!("restore {path} --yes"), 1).contains("nothing was restored"));
        }
        fs::write(&damaged, whole).unwrap();
    }
    assert!(run(&file, &format!("restore {path} --yes --server /bin/false"), 1).contains("/bin/false cannot read"));
    assert_eq!(cluster.client(0).ask("DBSIZE"), Value::Integer(0));

    cluster.members[1].node.kill();
    dynomite_tests::until("the node is missed", || cluster.members[0].node.stat("peers_up") == 2);
    assert!(run(&file, &format!("backup {path}/second"), 1).contains("is not up and NORMAL"));
    assert!(!directory.path().join("second").exists());
}

/// A release must read what earlier ones have stored.
#[test]
fn a_rack_that_may_be_cut_off_is_saved_only_by_force() {
    for (shape, up) in [(Shape::log(2, 1, 1), 1), (Shape::log(1, 3, 1), 1), (Shape::log(1, 3, 1), 2)] {
        let Some(mut cluster) = start(shape, true) else { return };
        let (directory, file) = (tempfile::tempdir().unwrap(), cluster.members[0].node.write_configuration());
        let backup = format!("backup {}", directory.path().display());
        cluster.members[up..].iter_mut().for_each(|member| member.node.kill());
        dynomite_tests::until("they are missed", || cluster.members[0].node.stat("peers_up") == up as u64 - 1);
        cluster.members[0].node.until_ready();
        if up == 2 {
            assert!(run(&file, &backup, 0).contains("is complete"));
        } else {
            assert!(run(&file, &backup, 1).contains("may lack acknowledged writes"));
            assert!(run(&file, &format!("{backup} --force"), 0).contains("may lack the writes"));
        }
        assert!(directory.path().join("SHA256SUMS").exists());
    }
}

#[test]
fn a_backup_of_format_1_is_restored() {
    let Some(cluster) = start(Shape::log(1, 2, 1), true) else { return };
    let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/e2e/tools/samples/backup-1");
    run(&cluster.members[0].node.write_configuration(), &format!("restore {sample} --yes"), 0);
    let mut client = cluster.client(1);
    let replies = ["DBSIZE", "PEXPIRETIME {t}deadline", "FCALL f 1 key7"].map(|line| client.ask(line).integer());
    assert_eq!(replies, [11, 4_000_000_000_123, 8].map(Some));
}

#[test]
fn keys_with_a_hash_prefix_stay_together_and_are_restored_without_it() {
    let Some(old) = start(Shape::log(1, 2, 2).line("hash_prefixes: ['job:']"), true) else { return };
    let Some(new) = start(Shape::redis(1, 1, 2), true) else { return };
    let script = "for number = 1, 40 do redis.call('SET', 'job:' .. number, number) end return 1";
    assert_eq!(old.client(0).call(["EVAL", script, "2", "job:1", "job:2"]), Value::Integer(1));
    old.until_equal();
    let exists = (1..=40).fold("EXISTS".to_owned(), |line, number| format!("{line} job:{number}"));
    (0..4).for_each(|member| assert_eq!(old.client(member).ask(&exists), Value::Integer(40)));
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().display();
    run(&old.members[0].node.write_configuration(), &format!("backup {path}"), 0);
    run(&new.members[0].node.write_configuration(), &format!("restore {path} --yes"), 0);
    assert_eq!(new.client(1).ask(&exists), Value::Integer(40));
}

#[test]
fn a_hash_field_with_a_deadline_is_saved_and_restored() {
    with_newer(|| {
        let Some(cluster) = start(Shape::log(1, 2, 1), true) else { return };
        let (mut client, file, directory) =
            (cluster.client(0), cluster.members[0].node.write_configuration(), tempfile::tempdir().unwrap());
        ["HSET h f v", "HPEXPIREAT h 4000000000000 FIELDS 1 f"]
            .into_iter()
            .for_each(|line| assert!(!client.ask(line).is_error()));
        cluster.until_equal();
        run(&file, &format!("backup {}", directory.path().display()), 0);
        client.ask("DEL h");
        let program = cluster.members[0].datastore.as_ref().unwrap().program().display();
        run(&file, &format!("restore {} --yes --server {program}", directory.path().display()), 0);
        assert_eq!(client.ask("HPEXPIRETIME h FIELDS 1 f").elements(), [Value::Integer(4_000_000_000_000)]);
    });
}

#[test]
fn the_type_of_a_module_is_restored() {
    let (Some(compiler), directory) = (dynomite_tests::need("cc"), tempfile::tempdir().unwrap()) else { return };
    let (module, backup) = (directory.path().join("sample.so"), directory.path().join("backup"));
    let source = crate::manual::file("tests/e2e/tools/samples/module.c");
    assert!(
        std::process::Command::new(compiler)
            .args(["-shared", "-fPIC", "-o"])
            .args([&module, &source])
            .status()
            .unwrap()
            .success()
    );
    let options = ["--loadmodule", module.to_str().unwrap(), "--repl-diskless-sync-delay", "0"];
    let (Some(datastore), Some(bare)) = (Datastore::start_with(Kind::Redis, &options), Datastore::redis()) else {
        return;
    };
    let [node, other] = [&datastore, &bare].map(Node::before);
    ["SAMPLE.SET typed", "SET plain 1"]
        .into_iter()
        .for_each(|line| assert_eq!(datastore.client().ask(line), Value::ok()));
    let (file, restore) = (node.write_configuration(), format!("restore {} --yes", backup.display()));
    assert!(run(&file, &format!("backup {}", backup.display()), 0).contains("have the module sample"));
    assert!(run(&other.write_configuration(), &restore, 1).contains("--module"));
    let (wrapper, program) = (directory.path().join("wrapper"), datastore.program().display());
    fs::write(&wrapper, format!("#!/bin/sh\nexec {program} \"$@\" --loadmodule {}\n", module.display())).unwrap();
    fs::set_permissions(&wrapper, std::os::unix::fs::PermissionsExt::from_mode(0o700)).unwrap();
    for line in [
        restore.clone(),
        format!("{restore} --module {}", module.display()),
        format!("{restore} --server {program}"),
        format!("{restore} --server {}", wrapper.display()),
    ] {
        datastore.client().ask("FLUSHALL");
        assert!(run(&file, &line, 0).contains("2 keys and 0 function libraries are restored"));
        assert_eq!(datastore.client().ask("TYPE typed").text(), "sample-ty");
    }
    // A Job of the Helm chart has no datastore at the address in `servers`.
    let (of_job, absent) = (directory.path().join("job.yml"), datastore.host.port(1).to_string());
    fs::write(&of_job, fs::read_to_string(&file).unwrap().replace(&datastore.address().to_string(), &absent)).unwrap();
    datastore.client().ask("FLUSHALL");
    run(&of_job, &restore, 0);
    assert_eq!(datastore.client().ask("TYPE typed").text(), "sample-ty");
}

#[test]
fn a_backup_is_restored_after_its_text_files_have_changed_their_form() {
    let Some(cluster) = start(Shape::log(1, 2, 1), true) else { return };
    let (file, directory) = (cluster.members[0].node.write_configuration(), tempfile::tempdir().unwrap());
    fill(&mut cluster.client(0));
    cluster.until_equal();
    run(&file, &format!("backup {}", directory.path().display()), 0);
    let edit = |name: &str, change: &dyn Fn(String) -> String| {
        fs::write(directory.path().join(name), change(fs::read_to_string(directory.path().join(name)).unwrap()))
            .unwrap();
    };
    ["manifest.json", "library-0.lua"]
        .into_iter()
        .for_each(|name| edit(name, &|text| format!("\u{feff}{}", text.replace('\n', "\r\n"))));
    let binary = |line: &str| line.split_once("  ").map(|(sum, name)| format!("{} *{name}\r\n", sum.to_uppercase()));
    edit("SHA256SUMS", &|text| text.lines().filter_map(binary).collect());
    let restore = format!("restore {} --yes", directory.path().display());
    assert!(run(&file, &restore, 0).contains("306 keys and 1 function libraries are restored"));
    edit("manifest.json", &|text| text.replace("murmur", "crc32"));
    assert!(run(&file, &restore, 1).contains("manifest.json is damaged"));
}

#[test]
fn a_large_key_is_restored_whole_or_not_at_all() {
    let Some(cluster) = start(Shape::log(1, 2, 2).line("write_consistency: dc_quorum"), true) else { return };
    let (mut client, directory) = (cluster.client(0), tempfile::tempdir().unwrap());
    for part in 0..101 {
        client
            .call(["SADD".to_owned(), "s".to_owned()].into_iter().chain((0..1000).map(|one| format!("{part}:{one}"))));
    }
    client.ask("PEXPIREAT s 4000000000123");
    let (path, file) = (directory.path().display(), cluster.members[0].node.write_configuration());
    run(&file, "admin check --wait", 0);
    run(&file, &format!("backup {path}"), 0);
    assert_eq!(client.ask("SET s newer"), Value::ok());
    let limit = |bytes: &str| {
        let setting = format!("CONFIG SET maxmemory {bytes}");
        cluster.datastores().iter_mut().for_each(|datastore| assert_eq!(datastore.ask(&setting), Value::ok()));
    };
    limit("4mb");
    assert!(run(&file, &format!("restore {path} --yes"), 1).contains("OOM"));
    limit("0");
    cluster.until_equal();
    assert_eq!([client.ask("GET s"), client.ask("DBSIZE")], [Value::bulk("newer"), Value::Integer(1)]);
    assert!(run(&file, &format!("restore {path} --yes --missing"), 0).contains("\n0 keys and"));
    assert_eq!(client.ask("GET s").text(), "newer");
    run(&file, &format!("restore {path} --yes"), 0);
    let replies = ["SCARD s", "PEXPIRETIME s", "DBSIZE"].map(|line| client.ask(line));
    assert_eq!(replies, [101_000, 4_000_000_000_123, 1].map(Value::Integer));
    client.ask("DEL s");
    run(&file, &format!("restore {path} --yes --missing"), 0);
    assert_eq!(["SCARD s", "PEXPIRETIME s", "DBSIZE"].map(|line| client.ask(line)), replies);
}
