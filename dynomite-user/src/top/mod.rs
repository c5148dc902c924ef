//! `dynomite top`: one node, live, in a terminal.
//! Owns: the terminal and the keys. Next: `view`, for the layout.

mod view;

use std::io::IsTerminal as _;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use serde::Deserialize as _;

use self::view::History;
use crate::admin::dashboard::Dashboard;
use crate::admin::dashboard::rates::Snapshot;

/// The shortest and the longest time between two looks.
const INTERVALS: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(60)];
const INTERVAL_FIRST: Duration = Duration::from_secs(1);

/// Between two checks for an outstanding answer.
const ANSWER_PERIOD: Duration = Duration::from_millis(50);
/// After so long without an answer the title says so.
const ANSWER_LATE: Duration = Duration::from_secs(2);

/// Lines by which the page keys move a list.
const PAGE: isize = 5;

/// One reply of the node.
type Look = (Snapshot, Dashboard);

/// Shows what `ask` returns, the JSON of `/v1/overview`, until a key ends it.
pub fn run(ask: impl Fn() -> Result<String, String> + Send + 'static) -> anyhow::Result<()> {
    let look = move || parse(&ask()?);
    // A wrong address is an error on the command line, not in a full-screen window.
    let first = look().map_err(anyhow::Error::msg)?;
    anyhow::ensure!(std::io::stdout().is_terminal(), "the output is no terminal: try dynomite admin overview");
    let mut history = History::default();
    history.add(first);
    let mut asker = Poller::start(look)?;
    let mut terminal = ratatui::try_init()?;
    let result = follow(&mut terminal, &mut history, &mut asker);
    ratatui::restore();
    result
}

fn parse(reply: &str) -> Result<Look, String> {
    let document: serde_json::Value = serde_json::from_str(reply).map_err(|error| error.to_string())?;
    let dashboard = Dashboard::deserialize(&document).map_err(|error| error.to_string())?;
    Ok((Snapshot::of(document).ok_or("the reply is no overview of a node")?, dashboard))
}

fn follow(terminal: &mut ratatui::DefaultTerminal, history: &mut History, asker: &mut Poller) -> anyhow::Result<()> {
    let (mut interval, mut looked_at) = (INTERVAL_FIRST, Instant::now());
    loop {
        terminal.draw(|frame| view::draw(frame, history))?;
        // The node drops the result of its check between looks that are far apart, and has the next one soon.
        let period = if history.awaits_check() { interval.min(INTERVAL_FIRST) } else { interval };
        let wait = if asker.asked_at.is_some() { ANSWER_PERIOD } else { period.saturating_sub(looked_at.elapsed()) };
        if event::poll(wait)? {
            let Event::Key(key) = event::read()? else { continue };
            match key.code {
                _ if key.kind != KeyEventKind::Press => {}
                KeyCode::Char('q') | KeyCode::Esc => return Ok(()),
                KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => return Ok(()),
                KeyCode::Char('p' | ' ') => history.is_paused = !history.is_paused,
                KeyCode::Char('+') => interval = (interval / 2).max(INTERVALS[0]),
                KeyCode::Char('-') => interval = (interval * 2).min(INTERVALS[1]),
                KeyCode::Tab => history.next_list(),
                KeyCode::Down | KeyCode::Char('j') => history.scroll(1),
                KeyCode::Up | KeyCode::Char('k') => history.scroll(-1),
                KeyCode::PageDown => history.scroll(PAGE),
                KeyCode::PageUp => history.scroll(-PAGE),
                KeyCode::Home => history.scroll(isize::MIN),
                KeyCode::End => history.scroll(isize::MAX),
                _ => {}
            }
        }
        if looked_at.elapsed() >= period {
            looked_at = Instant::now();
            if !history.is_paused {
                asker.ask(looked_at);
            }
        }
        match asker.answer(Instant::now()) {
            Some(Ok(sample)) => {
                history.add(sample);
                history.fault = None;
            }
            Some(Err(why)) => history.fault = Some(why),
            None => {}
        }
    }
}

/// Asks the node on a thread of its own, so that the keys work while the node hangs.
struct Poller {
    questions: Sender<()>,
    answers: Receiver<Result<Look, String>>,
    /// `None`: no answer is outstanding.
    asked_at: Option<Instant>,
}

impl Poller {
    fn start(look: impl Fn() -> Result<Look, String> + Send + 'static) -> std::io::Result<Poller> {
        let ((questions, asked), (answered, answers)) = (mpsc::channel(), mpsc::channel());
        std::thread::Builder::new().spawn(move || while asked.recv().is_ok() && answered.send(look()).is_ok() {})?;
        Ok(Poller { questions, answers, asked_at: None })
    }

    fn ask(&mut self, now: Instant) {
        if self.asked_at.is_none() && self.questions.send(()).is_ok() {
            self.asked_at = Some(now);
        }
    }

    /// Returns the answer if it has come, and an error while it is late.
    fn answer(&mut self, now: Instant) -> Option<Result<Look, String>> {
        let waited = now - self.asked_at?;
        if let Ok(answer) = self.answers.try_recv() {
            self.asked_at = None;
            return Some(answer);
        }
        (waited >= ANSWER_LATE).then(|| Err(format!("waiting for {} s", waited.as_secs())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_hangs_is_reported_and_not_waited_for() {
        let (_held, never) = mpsc::channel();
        let mut asker = Poller::start(move || never.recv().map_err(|error| error.to_string())).expect("a thread");
        let now = Instant::now();
        asker.ask(now);
        assert!(asker.answer(now).is_none());
        asker.ask(now + ANSWER_LATE);
        assert_eq!(asker.answer(now + ANSWER_LATE).and_then(Result::err).as_deref(), Some("waiting for 2 s"));
    }
}
