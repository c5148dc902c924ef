//! The default options that a cluster of release 0.3.0 lacks, and must go on lacking. The chart cannot choose them, because
//! `helm template` does not show whether a release exists. So a pod chooses them at its first start, and saves them on its volume.

use std::path::Path;

use anyhow::Context as _;
use dynomite_state::{Setting, SettingOrigin};

use crate::admin::api;
use crate::tools::init;

/// Below the container's working directory.
pub const FILE: &str = "conf/defaults.yml";
const OPTIONS: [(&str, &str); 2] = [("protect_key_names", "true"), ("log_disk_bytes_max", "8gb")];

/// `running` has the options of a member, unless the pod begins a cluster. A member of a newer cluster has a value for each
/// of the options, from these defaults or from the chart's values.
pub fn save(file: &Path, running: Option<&[api::Setting]>) -> anyhow::Result<()> {
    let is_set = |settings: &[api::Setting], name: &str| {
        settings.iter().any(|one| one.option == name && one.origin != SettingOrigin::Default.name())
    };
    let mut text = "# The chart's value `options` overrides these options.\n".to_owned();
    if running.is_none_or(|settings| OPTIONS.iter().all(|(name, _)| is_set(settings, name))) {
        text.extend(OPTIONS.map(|(name, value)| format!("{name}: {value}\n")));
    }
    init::write(file, &text).with_context(|| file.display().to_string())
}

/// Returns the lines of a pool for the saved options that the chart's settings leave open. A volume of 0.3.0 has no file.
pub fn lines(file: &Path, chart: &[Setting]) -> anyhow::Result<String> {
    let saved = match std::fs::read_to_string(file) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
        read => read.with_context(|| file.display().to_string())?,
    };
    let is_open = |name: &str| chart.iter().any(|one| one.name == name && one.origin == SettingOrigin::Default);
    let open = saved.lines().filter(|line| line.split_once(':').is_some_and(|(name, _)| is_open(name)));
    Ok(open.flat_map(|line| ["  ", line, "\n"]).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config;

    const POOL: &str = "pool:\n  listen: 127.0.0.1:8102\n  dyn_listen: 127.0.0.1:8101\n  tokens: '0'\n  \
                        servers: ['127.0.0.1:6379:1']\n  admin_token_file: token\n";
    const BOTH: &str = "  protect_key_names: true\n  log_disk_bytes_max: 8gb\n";

    fn settings(options: &str) -> Vec<Setting> {
        config::check(&format!("{POOL}{options}")).unwrap().settings()
    }

    /// Returns the saved defaults that a new pod uses. `member` has the further options of a running node.
    fn first_start(member: Option<&str>, chart: &str) -> String {
        let shown = |one: Setting| api::Setting {
            origin: one.origin.name().to_owned(),
            option: one.name,
            ..api::Setting::default()
        };
        let running: Option<Vec<_>> = member.map(|options| settings(options).into_iter().map(shown).collect());
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join(FILE);
        save(&file, running.as_deref()).unwrap();
        lines(&file, &settings(chart)).unwrap()
    }

    #[test]
    fn a_new_pod_has_the_defaults_of_its_cluster_unless_the_chart_overrides_them() {
        let (unprotected, disk) = ("  protect_key_names: false\n", "  log_disk_bytes_max: 8gb\n");
        for (member, chart, expected) in [
            (None, "", BOTH),
            (Some(BOTH), "", BOTH),
            (None, unprotected, disk),
            (Some(""), "", ""),
            (Some(disk), disk, ""),
        ] {
            assert_eq!(first_start(member, chart), expected, "{member:?} {chart:?}");
        }
    }

    #[test]
    fn a_volume_of_the_first_chart_gets_no_defaults() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(lines(&directory.path().join(FILE), &settings("")).unwrap(), "");
    }
}
