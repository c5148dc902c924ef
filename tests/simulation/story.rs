//! Collects the log lines of the simulated nodes, so that a story can show them among its events.

use std::cell::RefCell;
use std::io;

thread_local! {
    static LINES: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

struct Lines;

impl io::Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LINES.with_borrow_mut(|lines| lines.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub fn listen() {
    let format = tracing_subscriber::fmt().with_max_level(tracing::Level::DEBUG).without_time().with_target(false);
    format.with_writer(|| Lines).init();
}

/// Returns the lines since the last call.
pub fn take_lines() -> Vec<String> {
    String::from_utf8_lossy(&LINES.take()).lines().map(str::to_owned).collect()
}
