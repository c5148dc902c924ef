//! Today's daemon honours everything that a program could use of earlier releases, and opens their state files.
//! `fixtures` has a directory for each release, which `record` has filled from the released daemon.

mod documents;
mod facts;
mod probes;
mod record;
mod state;

use std::fs;

use dynomite_tests::until::holds_within;
use dynomite_tests::{Kind, Node, NodeOptions, TIMEOUT, exposition};

use documents::Scene;
use facts::{Facts, directory};

/// Returns the releases that have this fixture.
fn releases_with(fixture: &str) -> Vec<String> {
    let names = fs::read_dir(directory("")).expect("the fixtures").map(|entry| entry.expect("a release").file_name());
    let names = names.map(|name| name.to_string_lossy().into_owned());
    let releases: Vec<String> = names.filter(|release| directory(release).join(fixture).exists()).collect();
    assert!(!releases.is_empty(), "no release has {fixture}");
    releases
}

/// Returns the probes of these facts. The subject of a JSON field is its probe, a bar and its path.
fn probes_of(facts: &Facts) -> Vec<String> {
    let mut probes: Vec<String> =
        facts.subjects().iter().filter_map(|subject| subject.split(" |").next()).map(str::to_owned).collect();
    probes.dedup();
    probes
}

fn check_probes(fixture: &str, observe: impl Fn(&str, &[String]) -> Facts) {
    for release in releases_with(fixture) {
        println!("release {release}");
        let recorded = Facts::load(&release, fixture);
        let observed = observe(&release, &probes_of(&recorded));
        recorded.assert_honoured(&observed);
    }
}

/// Counters that appear with their first event. A cluster with the log does not have these events.
const PLAIN_EVENTS: &[&str] = &[
    "late_writes",
    "replication_lag",
    "missed_writes_by_reason",
    "hints_recorded",
    ".hints .recorded",
    "replication_events",
];

/// Observes the scene under load until every fact has been seen: some take a moment to appear.
fn check_scene(scene: &Scene, release: &str, fixture: &str) {
    println!("release {release}, {fixture}");
    let (mut missing, mut observed) = (Facts::load(release, fixture), Facts::default());
    let paths = probes_of(&missing);
    if scene.is_new {
        missing.leave_out(PLAIN_EVENTS);
    }
    holds_within(TIMEOUT, || {
        scene.load();
        observed = if fixture.ends_with("metrics.txt") { scene.metrics() } else { scene.fields(&paths) };
        missing.tick_off(&observed)
    });
    missing.assert_honoured(&observed);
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
fn flags_are_accepted() {
    check_probes("flags.txt", |_, lines| probes::flags(lines));
}

#[test]
fn routes_answer() {
    check_probes("routes.txt", |_, requests| probes::routes(requests));
}

#[test]
fn admin_commands_work() {
    check_probes("admin.txt", |_, commands| probes::admin(commands));
}

#[test]
fn json_fields_are_served() {
    for scene in [false, true].into_iter().filter_map(Scene::cluster) {
        releases_with("fields.txt").iter().for_each(|release| check_scene(&scene, release, "fields.txt"));
    }
}

#[test]
fn metrics_are_served_with_their_labels() {
    [false, true].into_iter().filter_map(Scene::cluster).for_each(|scene| check_metrics(&scene));
}

fn check_metrics(scene: &Scene) {
    let releases = releases_with("metrics.txt");
    releases.iter().for_each(|release| check_scene(scene, release, "metrics.txt"));
    exposition::samples(&scene.node().get("/metrics"));
    // The option takes away only what the first release had.
    assert_eq!(scene.node().http("POST", "/v1/config?option=legacy_metrics&value=false", "").0, 200);
    let metrics = scene.node().get("/metrics");
    assert!(!metrics.contains("_microseconds") && metrics.matches("pool=").count() == 1, "{metrics}");
    let later = releases.iter().filter(|release| *release != "091a0e6");
    later.for_each(|release| check_scene(scene, release, "metrics.txt"));
}

#[test]
fn fields_and_metrics_of_the_fast_path_are_served() {
    let Some(scene) = Scene::kernel() else { return };
    for fixture in ["kernel_fields.txt", "kernel_metrics.txt"] {
        releases_with(fixture).iter().for_each(|release| check_scene(&scene, release, fixture));
    }
    exposition::samples(&scene.node().get("/metrics"));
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
