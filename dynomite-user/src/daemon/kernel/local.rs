//! The local route as a part of the daemon: whether it is on, and why not.

use dynomite_base::always;
use dynomite_fastpath::LocalSettings;
use dynomite_fastpath::probe::{self, Off};
use serde_json::json;

use super::{Kernel, KernelState};

impl Kernel {
    /// Returns the settings of the local route, or why it is off. It stays on while nothing can be routed for a while, because a
    /// client's socket is found only when it connects.
    pub(super) fn local_settings(&self, state: &KernelState) -> Result<LocalSettings, String> {
        let [(_, requests), (_, replies)] = probe::local_parts(&state.proven);
        requests.map_err(Off::to_string)?;
        if let Some(off) = state.forbidden() {
            return Err(off.to_string());
        }
        let listen = self.listen.ok_or("listen is no address of TCP")?;
        Ok(LocalSettings { listen, replies: replies.is_ok(), hot_keys: self.control.requests.versions().is_some() })
    }

    pub(super) fn log_local(&self, state: &KernelState) {
        if self.config.kernel.wants_local_clients() {
            match self.why_not_local(state) {
                (Some(why), _) => always!("local route: off, {why}"),
                (None, Some(why)) => always!("local route: on for requests; replies go over TCP, {why}"),
                (None, None) => always!("local route: on"),
            }
        }
    }

    /// Returns its part of the document at `/v1/kernel`.
    pub(super) fn describe_local(&self, state: &KernelState) -> serde_json::Value {
        let (requests, replies) = self.why_not_local(state);
        json!({
            "on": requests.is_none(),
            "why": requests,
            "replies": replies.is_none(),
            "replies_why": replies,
            "flows": state.path().map(|path| path.local_flows_now()),
            "shortcuts": state.path().map(|path| path.client_shortcuts_now()),
        })
    }

    /// Returns why requests go over TCP, and why replies do.
    fn why_not_local(&self, state: &KernelState) -> (Option<String>, Option<String>) {
        let requests = self.local_settings(state).err();
        let [_, (_, replies)] = probe::local_parts(&state.proven);
        (requests.clone(), requests.or_else(|| replies.err().map(Off::to_string)))
    }
}
