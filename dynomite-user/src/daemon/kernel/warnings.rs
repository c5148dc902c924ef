//! Keeps the fast path off where a warning of the kernel would stop the machine, unless `kernel.mode` is `required`.

use dynomite_fastpath::probe::{self, Off};

use super::Kernel;
use crate::config::{Config, KernelMode};

/// Returns the sysctl that forbids the fast path with this configuration.
pub(super) fn forbidding_setting(config: &Config) -> Option<&'static str> {
    probe::panic_setting().filter(|_| config.kernel.mode != KernelMode::Required)
}

/// Logs the risk that the operator takes with `mode: required`.
pub(super) fn log_risk(config: &Config) {
    if let (KernelMode::Required, Some(setting)) = (config.kernel.mode, probe::panic_setting()) {
        tracing::warn!("{}; it is used because kernel.mode is required", Off::Panics(setting));
    }
}

impl Kernel {
    /// Follows a sysctl that changes while the fast path is loaded. Returns true if it forbids the fast path.
    pub(super) fn follow_panic_setting(&self) -> bool {
        let setting = forbidding_setting(&self.config);
        let state = &mut self.state();
        if std::mem::replace(&mut state.panic_setting, setting) != setting {
            self.publish(state);
            if let Err(error) = self.log_state(state) {
                tracing::error!("{error:#}");
            }
        }
        setting.is_some()
    }
}
