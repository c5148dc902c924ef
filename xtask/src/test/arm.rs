//! Chooses the tests of `cargo xtask test --arm`, and lets them start the daemon in the emulator.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::Result;

use super::lists;
use super::programs::Test;
use crate::arch::EMULATOR;

/// The program of the end-to-end tests.
pub const E2E: &str = "e2e";

/// Prefixes of the end-to-end tests that run by default. They cover both protocols, the cryptography and checksums, which
/// have code for each processor, and both kinds of replication. A hot restart cannot be among them, because an emulated
/// program cannot start another one for Arm.
const SAMPLE: &[&str] = &[
    "e2e access::users_are_limited_to_their_permissions",
    "e2e cluster::log::a_datastore_that_is_flushed_or_restarted_is_rebuilt",
    "e2e cluster::log::a_pipeline_keeps_its_order_across_shards_and_ways",
    "e2e cluster::log::scripts_and_functions_are_replicated_as_their_effects",
    "e2e cluster::replicas::",
    "e2e encryption::a_cluster_with_the_encryption_of_c_nodes",
    "e2e encryption::a_cluster_with_tls",
    "e2e encryption::clients_use_tls",
    "e2e memcached::a_key_with_a_line_end_is_returned_in_base64",
    "e2e operation::stop::readiness_turns_before_sockets_close",
    "e2e order::order_holds_with_several_datastore_connections_and_workers",
    "e2e session::",
    "e2e tools::backup::a_backup_of_format_1_is_restored",
];

/// The prefix of the end-to-end tests that are compiled only for Arm.
const OWN: &str = "e2e processor::";

/// These tests read socket options, of which qemu passes on only four bytes. Only the fast path uses those options.
const BEYOND_THE_EMULATOR: &[&str] = &[
    "dynomite_fastpath sys::tests::sockets_have_names_of_their_own",
    "dynomite_fastpath sys::tests::tcp_counts_what_came",
    "dynomite_fastpath sys::tests::written_bytes_are_counted_before_they_are_acknowledged",
];

/// Returns true for the unit tests that the emulator can run, and for the sample.
pub fn is_default(test: &Test) -> bool {
    let id = test.id();
    match test.program.name == E2E {
        true => SAMPLE.iter().chain([&OWN]).any(|prefix| id.starts_with(prefix)),
        false => !BEYOND_THE_EMULATOR.contains(&&*id),
    }
}

/// Fails for a prefix that matches no test: a renamed test would silently leave the sample.
pub fn check(all: &[Test], is_arm: bool) -> Result<()> {
    let prefixes: Vec<_> = SAMPLE.iter().chain(is_arm.then_some(&OWN)).map(ToString::to_string).collect();
    lists::check(file!(), prefixes.iter(), all)
}

/// Writes a script that runs the daemon in the emulator, and returns its path.
pub fn emulated(daemon: &Path) -> Result<PathBuf> {
    let script = daemon.with_extension("sh");
    fs::write(&script, format!("#!/bin/sh\nexec {} \"${{0%.sh}}\" \"$@\"\n", EMULATOR.join(" ")))?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    Ok(script)
}
