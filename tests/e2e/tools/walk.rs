//! The life of a cluster with TLS, by the files of `dynomite init`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::atomic::Ordering;

use dynomite_tests::site::Site;

use super::load::{assert_balanced, assert_has, under_load};
use super::run;

/// The walk takes eight commands besides starting processes.
#[test]
fn a_cluster_is_created_grown_backed_up_destroyed_and_restored_under_load() {
    let root = tempfile::tempdir().unwrap();
    let mut site = Site::new(root.path().join("first"));
    let hosts = site.init(2);
    let Some(()) = site.start(&hosts) else { return };
    let (file, backup, mut saved) = (site.file(hosts[0]), root.path().join("backup"), 0);
    assert_eq!(run(&file, "admin check --wait", 0), "The cluster is healthy: 6 members, 0 problems, 0 warnings.\n");
    let written = under_load(site.client(hosts[1]), |acknowledged| {
        let mut new = site.init(1);
        new.reverse();
        site.start(&new);
        assert!(run(&file, "admin rebalance --apply", 0).contains("no node moves"));
        saved = acknowledged.load(Ordering::Relaxed);
        run(&file, &format!("backup {}", backup.display()), 0);
    });
    assert!(saved > 100, "the load has made only {saved} writes");
    assert_has(&mut site.client(hosts[4]), written);
    let status = site.status(hosts[0]);
    assert_eq!(status.len(), 9);
    assert_balanced(&status, written);

    site = Site::new(root.path().join("second"));
    let hosts = site.init(2);
    site.start(&hosts);
    run(&site.file(hosts[0]), "admin check --wait", 0);
    run(&site.file(hosts[0]), &format!("restore {} --yes", backup.display()), 0);
    assert_has(&mut site.client(hosts[3]), saved);
}

#[test]
fn init_keeps_what_it_has_written_and_writes_nothing_after_an_error() {
    let root = tempfile::tempdir().unwrap();
    let init = |arguments: &str, code| {
        run(Path::new("unused"), &format!("init --force {}/c {arguments}", root.path().display()), code)
    };
    let (cluster, read) =
        (root.path().join("c"), |name: &str| fs::read_to_string(root.path().join("c").join(name)).unwrap());
    for (arguments, error) in [
        ("d/r=a --set colour=red", "\"colour\" is unknown"),
        ("d/r=a --set tokens=1", "chooses this"),
        ("d/r=a --password --set requirepass=abc", "\"requirepass_file\" excludes \"requirepass\""),
        ("d/r=a --set hash_prefixes=bull: --set hash_prefixes=rq:", "name hash_prefixes twice"),
        ("d/r=a --set hash_prefixes=“bull:”", "quotes"),
        ("--tls", "needs hosts"),
        ("d/r=a --password-file /nonexistent", "--password-file names /nonexistent"),
    ] {
        assert!(init(arguments, 1).contains(error) && !cluster.exists(), "{arguments}");
    }
    assert!(run(Path::new("unused"), "init d/r1=a d/r2=b", 1).contains("d/r1=a is a rack") && !Path::new("d").exists());
    init("d/r1=a d/r2=b", 0);
    assert_eq!(fs::metadata(cluster.join("a/password")).unwrap().permissions().mode() & 0o777, 0o600);
    fs::write(cluster.join("a/dynomite.yml"), "edited").unwrap();
    for option in ["--datastore memcached", "--no-tls", "--no-password", "--password-file other"] {
        assert!(init(&format!("d/r1=c {option}"), 1).contains("cannot change the cluster"), "{option}");
    }
    assert!(init("d/r1=a d/r2=b", 0).contains("nothing was written"));
    assert!(init("d/r1=c", 0).contains("c/dynomite.yml"));
    assert!(init("d/r2=e", 0).contains("e/dynomite.yml"));
    init("--remove b", 0);
    assert_eq!(read("a/seeds"), "a:8101:r1:d:0\nc:8101:r1:d:2147483648\ne:8101:r2:d:2147483648\n");
    assert_eq!((read("a/dynomite.yml"), read("e/password")), ("edited".to_owned(), read("a/password")));
    let installations = ["c", "e"].map(|host| read(&format!("{host}/dynomite.yml")).lines().next().unwrap().to_owned());
    assert!(installations[0].starts_with("# installation ") && installations[0] != installations[1]);
}

#[test]
fn a_new_cluster_has_tls_and_a_password_and_added_hosts_follow_their_cluster() {
    let given = tempfile::NamedTempFile::new().unwrap();
    fs::write(&given, "\u{feff}s3cret word\r\n").unwrap();
    let takes_over = format!("--password-file {}", given.path().display());
    for (options, has_tls, has_password) in [
        ("--name default", true, true),
        ("--tls --password", true, true),
        ("--no-tls", false, true),
        ("--no-password", true, false),
        ("--set requirepass=own", true, false),
        ("--datastore memcached", true, false),
        (&takes_over, true, true),
    ] {
        let root = tempfile::tempdir().unwrap();
        for hosts in [&format!("d/r1=a {options}"), "d/r2=b"] {
            run(Path::new("unused"), &format!("init --force {} {hosts}", root.path().display()), 0);
        }
        for host in ["a", "b"].map(|host| root.path().join(host)) {
            let read = |name| fs::read_to_string(host.join(name)).unwrap_or_default();
            let has = ["peer_tls:", "requirepass_file:"].map(|option| read("dynomite.yml").contains(option));
            assert_eq!(has, [has_tls, has_password], "{options}");
            assert_eq!(read("password") == "s3cret word\n", options == takes_over, "{options}");
        }
    }
}

#[test]
fn a_new_cluster_of_redis_or_with_several_racks_requires_the_log_and_added_hosts_follow_their_cluster() {
    for (first, line) in [
        ("d/r1=a d/r2=b", Some("replication: log")),
        ("d/r1=a e/r1=b --set replication=auto", Some("replication: auto")),
        ("d/r1=a,b", Some("replication: log")),
        ("d/r1=a d/r2=b --set data_store=1", None),
        ("d/r1=a d/r2=b --datastore memcached", Some("replication: log")),
        ("d/r1=a,b --datastore memcached", None),
    ] {
        let root = tempfile::tempdir().unwrap();
        for hosts in [first, "d/r3=c"] {
            run(Path::new("unused"), &format!("init --force {} {hosts}", root.path().display()), 0);
        }
        for file in ["a", "c"].map(|host| fs::read_to_string(root.path().join(host).join("dynomite.yml")).unwrap()) {
            assert_eq!(file.lines().map(str::trim).find(|line| line.starts_with("replication")), line, "{first}");
            let has_memcached = first.contains("data_store=1") || first.contains("memcached");
            assert_eq!(file.contains("data_store: 1"), has_memcached, "{file}");
            assert_eq!(file.contains("strict_script_keys: true"), !has_memcached, "{file}");
        }
    }
}

#[test]
fn a_cache_reads_at_dc_one_and_evicts_and_added_hosts_follow_their_cluster() {
    for (flag, level, evicts) in [("", "dc_quorum", false), (" --workload cache", "dc_one", true)] {
        let root = tempfile::tempdir().unwrap();
        let init = |rest: &str, code| {
            run(Path::new("unused"), &format!("init --force {} {rest}", root.path().display()), code)
        };
        assert!(init(&format!("d/r1=a d/r2=b{flag}"), 0).contains(&format!("Reads at {level} ")));
        init("d/r3=c", 0);
        for host in ["a", "c"].map(|host| root.path().join(host)) {
            let file = fs::read_to_string(host.join("dynomite.yml")).unwrap();
            assert!(file.contains(&format!("read_consistency: {level}\n  write_consistency: dc_quorum\n")), "{file}");
            let settings = fs::read_to_string(host.join("redis.conf")).unwrap_or_default();
            assert_eq!(settings.contains("\nmaxmemory-policy allkeys-lru\n"), evicts);
        }
        let other = if evicts { "store" } else { "cache" };
        assert!(init(&format!("d/r3=e --workload {other}"), 1).contains("cannot change the cluster"));
    }
}

/// A release must read what earlier ones have stored.
#[test]
fn a_cluster_file_of_format_1_gets_a_node() {
    let root = tempfile::tempdir().unwrap();
    fs::write(root.path().join("cluster.json"), include_str!("samples/cluster-1.json")).unwrap();
    run(Path::new("unused"), &format!("init --force {} d/r2=c", root.path().display()), 0);
    let [file, seeds] = ["c/dynomite.yml", "c/seeds"].map(|name| fs::read_to_string(root.path().join(name)).unwrap());
    assert!(file.contains("cluster_name: sample\n") && file.contains("timeout: 900\n"), "{file}");
    assert!(!file.contains("replication") && !file.contains("strict_script_keys"), "{file}");
    assert!(
        file.contains("dyn_listen: c:8101") && !file.contains("admin_token") && !file.contains("log_disk"),
        "{file}"
    );
    assert_eq!(seeds, "a:8101:r1:d:0\nc:8101:r2:d:0\n");
}
