//! Today's daemon accepts the configuration files of earlier releases, and opens all data that they have stored.
//! `fixtures` has a directory for each release, which `record` has filled from the released daemon.

mod facts;
mod keys;
mod log;
mod memcached;
mod probes;
mod record;
mod replacement;
mod scripts;
mod state;
mod tools;
mod tree;

use std::{fs, thread};

use dynomite_tests::{Kind, Node, NodeOptions};

use facts::{Facts, directory};

/// Returns the releases that have this fixture.
fn releases_with(fixture: &str) -> Vec<String> {
    let names = fs::read_dir(directory("")).expect("the fixtures").map(|entry| entry.expect("a release").file_name());
    let names = names.map(|name| name.to_string_lossy().into_owned());
    let releases: Vec<String> = names.filter(|release| directory(release).join(fixture).exists()).collect();
    assert!(!releases.is_empty(), "no release has {fixture}");
    releases
}

/// The probes mostly wait, so each release has a thread, which has its name.
fn check_probes(fixture: &str, observe: impl Fn(&str, &[String]) -> Facts + Sync) {
    let check = &|release: &str| {
        let recorded = Facts::load(release, fixture);
        let observed = observe(release, &recorded.subjects());
        recorded.assert_honoured(&observed);
    };
    thread::scope(|scope| {
        for release in releases_with(fixture) {
            let builder = thread::Builder::new().name(format!("release {release}"));
            builder.spawn_scoped(scope, move || check(&release)).expect("a thread");
        }
    });
}

#[test]
fn sample_configurations_are_accepted() {
    check_probes("files.txt", probes::files);
}

#[test]
fn options_are_accepted() {
    let unknown = ["no_such_key: 1".to_owned()];
    let mut known = Facts::default();
    known.add(&unknown[0], "known");
    assert!(!known.tick_off(&probes::options(&unknown)), "the probe does not recognise an unknown key");
    check_probes("options.txt", |_, options| probes::options(options));
}

#[test]
fn a_scrape_by_a_dns_name_is_answered() {
    let node = Node::start(NodeOptions::embedded(Kind::Redis));
    let status = |path| node.http("GET", path, "Host: node1.example.com:22222\r\n").0;
    assert_eq!(["/metrics", "/info", "/ping", "/v1/hot-keys", "/state/standby"].map(status), [200, 200, 200, 403, 403]);
}

#[test]
fn saved_hints_are_read() {
    releases_with("state").iter().for_each(|release| state::check_hints(release));
}

#[test]
fn saved_members_are_known() {
    releases_with("state").iter().for_each(|release| state::check_members(release));
}

#[test]
fn a_saved_ring_is_used() {
    releases_with("state").iter().for_each(|release| state::check_ring(release));
}

#[test]
fn saved_moves_are_used() {
    releases_with("state/moves-dc0-rack0-1000").iter().for_each(|release| state::check_moves(release));
}

#[test]
fn a_saved_identity_is_kept() {
    releases_with("state/identity-dc0-rack0").iter().for_each(|release| state::check_identity(release));
}

#[test]
fn a_removed_member_stays_out() {
    for release in releases_with("state/removals-dc0-rack0-1000") {
        state::check_removals(&release);
    }
}

#[test]
fn saved_holders_keep_a_replaced_node_out() {
    for release in releases_with(replacement::SAMPLE) {
        replacement::check_holders(&release);
    }
}

#[test]
fn a_duplicate_does_not_start() {
    for release in releases_with(replacement::SAMPLE) {
        replacement::check_duplicate(&release);
    }
}

#[test]
fn the_log_of_memcached_keeps_its_items_and_delivers_the_missed_ones() {
    for release in releases_with(log::MEMCACHED) {
        memcached::check(&release);
    }
}

#[test]
fn the_log_of_stopped_nodes_delivers_each_write_once() {
    releases_with(log::STOPPED).iter().for_each(|release| log::check_stopped(release));
}

#[test]
fn the_log_of_killed_nodes_ends_its_doubt_and_its_proposed_decision() {
    releases_with(log::KILLED).iter().for_each(|release| log::check_killed(release));
}

#[test]
fn an_upgrade_stops_at_a_node_without_room_for_checkpoints() {
    releases_with(log::KILLED).iter().for_each(|release| log::check_small_disk(release));
}

#[test]
fn a_backup_restores_every_key() {
    releases_with(tools::BACKUP).iter().for_each(|release| tools::check_backup(release));
}

#[test]
fn a_directory_of_init_starts_and_gets_a_node() {
    releases_with(tools::INIT).iter().for_each(|release| tools::check_init(release));
}

#[test]
fn the_authority_of_init_issues_a_certificate() {
    releases_with(tools::INIT_WITH_TLS).iter().for_each(|release| tools::check_init_with_tls(release));
}
