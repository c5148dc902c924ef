//! Files with the options of earlier releases.

use dynomite_stored::options::{Change, OldOption};

use super::*;

#[test]
fn a_renamed_option_keeps_its_meaning() {
    let old = "hints_directory: /a\nstats_token_file: token";
    assert_eq!(config(old), config("state_directory: /a\nadmin_token_file: token"));
    warned(
        old,
        &[
            "line 6: directive \"hints_directory\" is now called \"state_directory\": rename it",
            "line 7: directive \"stats_token_file\" is now called \"admin_token_file\": rename it",
        ],
    );
    let settings = check(&with(old)).expect("valid").settings();
    let shown = |name: &str| settings.iter().find(|one| one.name == name).map(|one| one.shown());
    assert_eq!(["state_directory", "hints_directory"].map(shown), [Some("/a"), None]);
}

#[test]
fn an_old_option_is_found_behind_a_merge_key() {
    let text = format!("x-common: &common\n  hints_directory: /a\n{}", with("<<: *common"));
    let loaded = check(&text).expect("valid");
    assert_eq!((loaded.config.state_directory, loaded.warnings[0].line), (Some("/a".into()), Some(2)));
}

#[test]
fn a_dropped_option_is_ignored() {
    let old = "fill_bytes_per_second: 5";
    assert_eq!([config(old), config("legacy_metrics: true")], [config(""), config("")]);
    let warning =
        "line 6: directive \"fill_bytes_per_second\" no longer exists: remove it; heal_keys_per_second limits a join";
    warned(old, &[warning]);
}

#[test]
fn read_repair_is_dropped_if_it_is_off_and_refused_if_it_is_on() {
    let warning =
        "line 6: directive \"read_repairs_enabled\" no longer exists: remove it; the log keeps replicas equal";
    for off in ["false", "No", "0", "null", "[off]"] {
        let line = format!("read_repairs_enabled: {off}");
        assert_eq!(config(&line), config(""), "{line}");
        warned(&line, &[warning]);
    }
    for on in ["true", "ON", "1", "[yes]", "perhaps"] {
        let problems = check(&with(&format!("read_repairs_enabled: {on}"))).expect_err(on);
        let [problem] = &problems[..] else { panic!("{problems:?}") };
        assert_eq!(problem.line, Some(6));
        assert!(problem.text.contains("no longer exists: turn read repair off on all running nodes"), "{problem}");
    }
}

#[test]
fn the_names_of_keys_need_no_option_and_no_token_is_demanded() {
    assert_eq!([config("protect_key_names: true"), config("protect_key_names: false")], [config(""), config("")]);
}

#[test]
fn an_option_within_a_map_is_dropped_only_there() {
    let old = "kernel:\n  shortcut: true\n  flows_max: 7";
    assert_eq!(config(old), config("kernel: {flows_max: 7}"));
    assert_eq!(config("kernel: {shortcut: true}"), config(""));
    warned(old, &[&format!("line 7: {}", OldOption::find("kernel.shortcut").expect("a row").warning())]);
    for misplaced in ["shortcut: true", "kernel.shortcut: true", "hot_keys: {shortcut: true}"] {
        assert!(check(&with(misplaced)).expect_err(misplaced)[0].text.contains("is unknown"), "{misplaced}");
    }
}

#[test]
fn both_names_of_an_option_are_refused() {
    let error = |line: usize| {
        format!(
            "line {line}: directive \"hints_directory\" is the old name of \"state_directory\", which is set, too: keep \
             only \"state_directory\""
        )
    };
    refused("hints_directory: /a\nstate_directory: /b", &[&error(6)]);
    refused("state_directory: /b\nhints_directory: /a", &[&error(7)]);
    refused("hints_directory: /a\nhints_directory: /b", &["line 7: directive \"state_directory\" is a duplicate"]);
}

#[test]
fn only_the_new_names_are_options() {
    let settings = check(NEEDED).expect("valid").settings();
    let is_option = |name: &str| settings.iter().any(|one| one.name == name);
    for old in OldOption::all() {
        assert!(!is_option(old.name), "{old:?}");
        assert!(!matches!(old.change, Change::Renamed(new) if !is_option(new)), "{old:?}");
    }
}
