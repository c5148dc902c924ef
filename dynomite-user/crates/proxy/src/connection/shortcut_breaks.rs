//! Decides whether a connection that was lost with requests on the shortcut counts as a fault of the shortcut. If memory for
//! TCP is short, a write fails there, and the program at that end closes the connection. A datastore that ends looks the same.
//!
//! The next connection shows which it was, but not by being established: a process that exits may close its listening socket
//! last, and until then the kernel accepts connections for it. These get no data and are reset together with the listening
//! socket. So the datastore is alive if the next connection receives data, or if the one after it is established too.

/// The number of consecutive lost connections whose cause is not known yet.
#[derive(Debug, Default)]
pub struct ShortcutBreaks(u8);

impl ShortcutBreaks {
    /// A connection was lost, or an attempt failed. `is_break`: it had requests on the shortcut.
    pub fn on_lost(&mut self, is_break: bool) {
        self.0 = if is_break { self.0.saturating_add(1) } else { 0 };
    }

    /// Returns true if the next connection must be made at once: a datastore that has ended refuses it, however soon it is
    /// started again.
    pub(crate) fn is_pending(&self) -> bool {
        self.0 > 0
    }

    /// A connection is established. Returns true if that proves a fault.
    pub(crate) fn on_connected(&mut self, after_failed_attempt: bool) -> bool {
        let breaks = if after_failed_attempt { 0 } else { self.0 };
        self.0 = breaks.min(1);
        breaks > 1
    }

    /// The datastore has sent data. Returns true if that proves a fault.
    pub(crate) fn on_data(&mut self) -> bool {
        std::mem::take(&mut self.0) > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(events: &str, faults: usize) {
        let mut breaks = ShortcutBreaks::default();
        let is_fault = |event: &&str| match *event {
            "break" | "lost" => {
                breaks.on_lost(*event == "break");
                false
            }
            "connected" => breaks.on_connected(false),
            "connected-late" => breaks.on_connected(true),
            "data" => breaks.on_data(),
            other => panic!("unknown event {other}"),
        };
        assert_eq!(events.split(' ').filter(is_fault).count(), faults, "{events}");
    }

    #[test]
    fn the_end_of_the_datastore_is_no_fault() {
        check("break lost connected data", 0);
        check("break connected-late data", 0);
        // The listening socket was closed last.
        check("break connected break lost connected data", 0);
        check("break connected break connected-late data", 0);
        check("break connected lost connected data", 0);
    }

    #[test]
    fn each_break_of_a_running_datastore_is_one_fault() {
        check("break connected data data", 1);
        check("break connected break connected data", 2);
        // No write succeeds any more.
        check("break connected break connected break connected break connected", 3);
    }
}
