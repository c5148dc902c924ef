//! Keeps the latest notices, warnings and errors in memory, for `/ui` and `dynomite top`.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

use super::LogFields;
use crate::address::is_invisible;
use crate::{epoch_millis, lock};

const LINES_MAX: usize = 50;
const MESSAGE_CHARS_MAX: usize = 400;

#[derive(Clone, Debug)]
pub struct RecentLine {
    /// Milliseconds since 1970.
    pub at_millis: u64,
    pub level: Level,
    /// The text has no control characters.
    pub message: String,
}

/// Clones refer to the same lines.
#[derive(Clone, Default)]
pub(super) struct RecentLines(Arc<Mutex<VecDeque<RecentLine>>>);

impl RecentLines {
    pub(super) fn newest_first(&self) -> Vec<RecentLine> {
        lock(&self.0).iter().cloned().collect()
    }

    fn add(&self, level: Level, text: &str) {
        let message = text.chars().take(MESSAGE_CHARS_MAX).map(|c| if is_invisible(c) { ' ' } else { c }).collect();
        let mut lines = lock(&self.0);
        lines.truncate(LINES_MAX - 1);
        lines.push_front(RecentLine { at_millis: epoch_millis(), level, message });
    }
}

impl<S: Subscriber> Layer<S> for RecentLines {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut text = String::new();
        event.record(&mut LogFields(&mut text));
        self.add(*event.metadata().level(), &text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_and_the_length_of_lines_are_limited() {
        let recent = RecentLines::default();
        (0..100).for_each(|number| recent.add(Level::INFO, &format!("line\n{number}")));
        recent.add(Level::WARN, &"é".repeat(1000));
        let messages: Vec<String> = recent.newest_first().into_iter().map(|line| line.message).collect();
        assert_eq!(messages[..2], ["é".repeat(MESSAGE_CHARS_MAX), "line 99".to_owned()]);
        assert_eq!(messages[LINES_MAX - 1..], ["line 51"]);
    }
}
