//! Logging: levels 0 to 11, the line format that operators know, and a log file that can be reopened.
//! Owns: the global subscriber. Use the macros of `tracing`, or `always!` for messages at every level.

mod recent;

use std::fmt::{self, Write as _};
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Mutex};

use jiff::ZonedDateTime;
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, FormattedFields, MakeWriter};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer as _, Registry, reload};

pub use self::recent::RecentLine;
use self::recent::RecentLines;
use crate::address::is_invisible;
use crate::lock;

pub const LEVEL_DEFAULT: u8 = 5;
pub const LEVEL_MAX: u8 = 11;
/// Longer lines are cut, so that a single event cannot fill a disk.
const LINE_BYTES_MAX: usize = 4096;
/// The target of `always!`.
#[doc(hidden)]
pub const ALWAYS: &str = "always";

/// Logs a message at every level, including 0.
#[macro_export]
macro_rules! always {
    ($($message:tt)*) => { ::tracing::info!(target: "always", $($message)*) };
}

/// Returns what is logged at a level.
fn filter(level: u8) -> Targets {
    let most = match level {
        0 => LevelFilter::OFF,
        1..=3 => LevelFilter::ERROR,
        4 => LevelFilter::WARN,
        5..=6 => LevelFilter::INFO,
        7..=8 => LevelFilter::DEBUG,
        _ => LevelFilter::TRACE,
    };
    Targets::new().with_default(most).with_target(ALWAYS, LevelFilter::INFO)
}

/// The log with its level and its output. Clones refer to the same log.
#[derive(Clone)]
pub struct Log {
    level: Arc<AtomicU8>,
    filter: reload::Handle<Targets, Registry>,
    output: Arc<LogOutput>,
    is_json: Arc<AtomicBool>,
    recent: RecentLines,
}

/// The format of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineFormat {
    Text,
    /// An object for each line.
    Json,
}

impl Log {
    /// Installs the log of the process. Fails if the file cannot be opened or a log is already installed.
    pub fn install(level: u8, file: Option<&Path>) -> io::Result<Log> {
        let level = level.min(LEVEL_MAX);
        let output = Arc::new(LogOutput::open(file)?);
        let (filter, handle) = reload::Layer::new(filter(level));
        let is_json: Arc<AtomicBool> = Arc::default();
        let format = Lines { is_json: is_json.clone(), has_priorities: file.is_none() && is_journal() };
        let lines = tracing_subscriber::fmt::layer().event_format(format).with_writer(LogWriter(output.clone()));
        let recent = RecentLines::default();
        let subscriber = tracing_subscriber::registry().with(lines.with_filter(filter));
        subscriber.with(recent.clone().with_filter(LevelFilter::INFO)).try_init().map_err(io::Error::other)?;
        Ok(Log { level: Arc::new(AtomicU8::new(level)), filter: handle, output, is_json, recent })
    }

    /// Returns a log without output, for tests.
    pub fn detached() -> Log {
        let filter = reload::Layer::<Targets, Registry>::new(filter(LEVEL_DEFAULT)).1;
        let (level, output) = (Arc::new(AtomicU8::new(LEVEL_DEFAULT)), Arc::new(LogOutput::Stderr));
        Log { level, filter, output, is_json: Arc::default(), recent: RecentLines::default() }
    }

    /// Returns the latest notices, warnings and errors, the newest first. The log level does not affect them.
    pub fn recent(&self) -> Vec<RecentLine> {
        self.recent.newest_first()
    }

    pub fn set_format(&self, format: LineFormat) {
        self.is_json.store(format == LineFormat::Json, Ordering::Relaxed);
    }

    pub fn level(&self) -> u8 {
        self.level.load(Ordering::Relaxed)
    }

    /// Sets the level, at most `LEVEL_MAX`, and returns it.
    pub fn set_level(&self, level: u64) -> u8 {
        let level = level.min(u64::from(LEVEL_MAX)) as u8;
        self.level.store(level, Ordering::Relaxed);
        // Fails only when the subscriber is gone, and then nothing is logged anyway.
        let _ = self.filter.reload(filter(level));
        level
    }

    pub fn level_up(&self) -> u8 {
        self.set_level(u64::from(self.level()) + 1)
    }

    pub fn level_down(&self) -> u8 {
        self.set_level(u64::from(self.level()).saturating_sub(1))
    }

    /// Closes the file and opens it again, after it was moved away by another program. On an error the old file stays
    /// in use.
    pub fn reopen(&self) -> io::Result<()> {
        self.output.reopen()
    }
}

/// The destination of log lines.
enum LogOutput {
    Stderr,
    File { path: PathBuf, file: Mutex<File> },
}

impl LogOutput {
    fn open(path: Option<&Path>) -> io::Result<LogOutput> {
        Ok(match path {
            None => LogOutput::Stderr,
            Some(path) => LogOutput::File { path: path.to_owned(), file: Mutex::new(append_to(path)?) },
        })
    }

    fn reopen(&self) -> io::Result<()> {
        if let LogOutput::File { path, file } = self {
            let again = append_to(path)?;
            *lock(file) = again;
        }
        Ok(())
    }
}

fn append_to(path: &Path) -> io::Result<File> {
    // Explicit permissions, because a daemon has no umask.
    OpenOptions::new().append(true).create(true).mode(0o644).open(path)
}

/// Writes each line with one system call, so that lines of different threads are not mixed.
struct OneLine<'a>(&'a LogOutput);

impl Write for OneLine<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match self.0 {
            LogOutput::Stderr => io::stderr().lock().write(line),
            LogOutput::File { file, .. } => lock(file).write(line),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct LogWriter(Arc<LogOutput>);

impl<'a> MakeWriter<'a> for LogWriter {
    type Writer = OneLine<'a>;

    fn make_writer(&'a self) -> OneLine<'a> {
        OneLine(&self.0)
    }
}

/// Returns true if standard error leads to systemd's journal, which reads priorities from the lines.
fn is_journal() -> bool {
    let stream = std::env::var("JOURNAL_STREAM").unwrap_or_default();
    let Ok(own) = nix::sys::stat::fstat(io::stderr().as_fd()) else { return false };
    stream == format!("{}:{}", own.st_dev, own.st_ino)
}

/// Returns the number that syslog and systemd have for a level.
fn priority(metadata: &Metadata<'_>) -> u8 {
    match *metadata.level() {
        _ if metadata.target() == ALWAYS => 5,
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 6,
        _ => 7,
    }
}

/// `[2026-01-31 12:00:00.123] event_loop:42 message`, in local time, or the same as JSON.
struct Lines {
    is_json: Arc<AtomicBool>,
    has_priorities: bool,
}

impl<S: Subscriber + for<'a> LookupSpan<'a>, N: for<'a> FormatFields<'a> + 'static> FormatEvent<S, N> for Lines {
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let metadata = event.metadata();
        let place = metadata.module_path().unwrap_or(metadata.target());
        let place = place.trim_start_matches("dynomite_").trim_start_matches("user::");
        let number = metadata.line().unwrap_or(0);
        if self.has_priorities {
            write!(writer, "<{}>", priority(metadata))?;
        }
        let mut line = String::with_capacity(256);
        if self.is_json.load(Ordering::Relaxed) {
            write_fields(&mut line, event, context);
            shorten(&mut line);
            let line = serde_json::json!({
                "time": ZonedDateTime::now().strftime("%Y-%m-%dT%H:%M:%S%.3f%:z").to_string(),
                "level": metadata.level().as_str().to_ascii_lowercase(),
                "place": format!("{place}:{number}"),
                "message": line,
            });
            return writeln!(writer, "{line}");
        }
        write!(line, "[{}] {place}:{number} ", ZonedDateTime::now().strftime("%Y-%m-%d %H:%M:%S%.3f"))?;
        write_fields(&mut line, event, context);
        finish(&mut line);
        writer.write_str(&line)
    }
}

/// Appends the fields of an event, and then those of the spans around it.
fn write_fields<S, N>(line: &mut String, event: &Event<'_>, context: &FmtContext<'_, S, N>)
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    event.record(&mut LogFields(line));
    for span in context.event_scope().into_iter().flatten() {
        if let Some(fields) = span.extensions().get::<FormattedFields<N>>() {
            line.push(' ');
            line.push_str(fields);
        }
    }
}

/// The message comes first, other fields follow as `name=value`.
struct LogFields<'a>(&'a mut String);

impl Visit for LogFields<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let _ = match field.name() {
            "message" => write!(self.0, "{value:?}"),
            name => write!(self.0, " {name}={value:?}"),
        };
    }
}

/// Removes line ends from the line and limits its length.
fn finish(line: &mut String) {
    if line.contains(is_invisible) {
        *line =
            line.chars().flat_map(|c| if is_invisible(c) { c.escape_default().collect() } else { vec![c] }).collect();
    }
    shorten(line);
    line.push('\n');
}

fn shorten(line: &mut String) {
    if line.len() >= LINE_BYTES_MAX {
        let end = (0..LINE_BYTES_MAX).rev().find(|end| line.is_char_boundary(*end)).unwrap_or(0);
        line.truncate(end);
    }
}

const SHOWN_CHARS_MAX: usize = 80;

/// Returns text that came from elsewhere in a form that can be logged: short and without control characters.
pub fn shown(text: &str) -> String {
    text.chars().take(SHOWN_CHARS_MAX).flat_map(char::escape_debug).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// The global subscriber can be installed only once, so this test covers everything.
    #[test]
    fn a_log_is_filtered_formatted_and_reopened() {
        let directory = tempfile::tempdir().expect("directory");
        let (path, moved) = (directory.path().join("log"), directory.path().join("log.1"));
        let log = Log::install(LEVEL_DEFAULT, Some(&path)).expect("installed");
        let say = || {
            tracing::error!("an error");
            tracing::info!(count = 3, "news");
            tracing::debug!("detail");
            always!("always {}", 1);
        };
        let said = |path: &Path| {
            let text = fs::read_to_string(path).expect("log");
            let ours = text.lines().filter(|line| line.contains("] base::log::tests:"));
            ours.map(|line| line.split_once(' ').expect("time").1.splitn(3, ' ').nth(2).expect("words").to_owned())
                .collect::<Vec<_>>()
        };
        say();
        assert_eq!(said(&path), ["an error", "news count=3", "always 1"]);
        assert_eq!((log.set_level(0), log.level_down()), (0, 0));
        say();
        assert_eq!(said(&path)[3..], ["always 1"]);
        let recent = log.recent().into_iter().map(|line| line.message);
        assert_eq!(
            recent.filter(|line| ["news count=3", "detail"].contains(&&**line)).collect::<Vec<_>>(),
            ["news count=3"; 2]
        );
        assert_eq!((log.set_level(300), log.level_up()), (11, 11));
        fs::rename(&path, &moved).expect("moved");
        tracing::trace!("into the old file");
        log.reopen().expect("reopened");
        tracing::trace!("into the new file");
        assert_eq!((said(&moved).len(), said(&path)), (5, vec!["into the new file".to_owned()]));
        log.set_format(LineFormat::Json);
        tracing::warn!(count = 3, "two\nlines");
        let text = fs::read_to_string(&path).expect("log");
        let line = text.lines().find(|line| line.contains("\"place\":\"base::log::tests:")).expect("a line");
        let line: serde_json::Value = serde_json::from_str(line).expect("JSON");
        assert_eq!((line["level"].as_str(), line["message"].as_str()), (Some("warn"), Some("two\nlines count=3")));
        let line = fs::read_to_string(&moved).expect("log").lines().next().expect("a line").to_owned();
        assert!(line.starts_with('[') && line.as_bytes()[24] == b']', "{line}");
    }

    #[test]
    fn a_line_contains_no_line_break() {
        let mut line = "a\nb\r\u{1b}[31m".to_owned();
        finish(&mut line);
        assert_eq!(line, "a\\nb\\r\\u{1b}[31m\n");
        let mut line = "é".repeat(LINE_BYTES_MAX);
        finish(&mut line);
        assert!(line.len() <= LINE_BYTES_MAX && line.ends_with("é\n"));
    }
}
