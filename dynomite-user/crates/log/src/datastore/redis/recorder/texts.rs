//! The texts of clients' scripts, and the scripts that run them in the datastore.
//!
//! The recorder takes 50 KB of the datastore's memory in each script that has it. So a text begins as an argument of a *runner*,
//! which all texts with the same `#!` line share, and which compiles it at each use. A text that is used often is *wrapped*: it
//! becomes a script of its own.

use std::collections::HashMap;
use std::sync::Arc;

use dynomite_protocol::resp::script_digest::{Sha, sha};

use super::{Recorder, SCRIPT_END, find, forms, surround, wrap};

/// If clients use more than this, they must load their scripts again.
const TEXTS_BYTES_MAX: usize = 64 << 20;
/// A use of the runner costs as much as sending the text and so many further bytes.
const USE_BYTES: usize = 1000;
/// A text is wrapped when its uses after the first one have cost about as much as sending the recorder.
const WRAPPING_BYTES: usize = 16_000;
/// The datastore keeps a wrapped text until SCRIPT FLUSH. Further texts stay with their runner.
const WRAPPED_MAX: usize = 256;

#[derive(Clone, Default)]
pub(super) struct Texts {
    known: HashMap<Sha, Text>,
    /// The digest of the runner for each `#!` line.
    runners: HashMap<Vec<u8>, Sha>,
    bytes: usize,
    wrapped: usize,
}

#[derive(Clone)]
struct Text {
    text: Arc<[u8]>,
    /// How often the runner has compiled it.
    uses: usize,
    wrapped: Option<Sha>,
}

/// The script of the datastore that runs a client's text.
#[derive(Clone)]
pub struct Target {
    pub digest: Sha,
    pub is_runner: bool,
    text: Arc<[u8]>,
    text_digest: Sha,
}

impl Target {
    /// Returns the last arguments for a runner.
    pub fn arguments(&self) -> Option<(String, &[u8])> {
        self.is_runner.then(|| (forms::named_in(&self.text), &self.text[first_line(&self.text).len()..]))
    }
}

/// Returns the `#!` line without its end, which stays with the text and keeps its line numbers.
fn first_line(text: &[u8]) -> &[u8] {
    &text[..if text.starts_with(b"#!") { find(text, b"\n").unwrap_or(text.len()) } else { 0 }]
}

/// Returns the `#!` line with its end, if the text has these.
fn head(text: &[u8]) -> &[u8] {
    match first_line(text) {
        [] => &[],
        line => text.get(..=line.len()).unwrap_or(text),
    }
}

pub fn is_missing(reply: &[u8]) -> bool {
    reply.starts_with(b"-NOSCRIPT ")
}

impl Recorder {
    /// Keeps a text for EVALSHA. Returns its digest.
    pub fn remember(&mut self, text: &[u8]) -> Sha {
        let digest = sha(text);
        if !self.texts.known.contains_key(&digest) {
            if self.texts.bytes + text.len() > TEXTS_BYTES_MAX {
                self.forget();
            }
            self.texts.bytes += text.len();
            self.texts.known.insert(digest, Text { text: text.into(), uses: 0, wrapped: None });
        }
        digest
    }

    pub fn forget(&mut self) {
        (self.texts, self.loaded) = Default::default();
    }

    pub fn find(&self, digest: &Sha) -> Option<&Arc<[u8]>> {
        self.texts.known.get(digest).map(|known| &known.text)
    }

    /// `None`: the text is unknown.
    pub fn target(&mut self, text_digest: Sha) -> Option<Target> {
        let Text { text, wrapped, .. } = self.texts.known.get(&text_digest)?.clone();
        let digest = wrapped.or_else(|| self.texts.runners.get(head(&text)).copied()).unwrap_or_else(|| {
            let digest = sha(&self.runner(&text));
            self.texts.runners.insert(head(&text).to_vec(), digest);
            digest
        });
        Some(Target { digest, is_runner: wrapped.is_none(), text, text_digest })
    }

    /// Returns the text for SCRIPT LOAD.
    pub fn code(&self, target: &Target) -> Vec<u8> {
        if target.is_runner { self.runner(&target.text) } else { wrap(&target.text, &self.script_prefix, SCRIPT_END) }
    }

    fn runner(&self, text: &[u8]) -> Vec<u8> {
        surround(head(text), &self.runner, b"")
    }

    /// Appends the reply of a script. An error names the digest that the client knows.
    pub fn on_reply(&mut self, target: &Target, reply: &[u8], out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(reply);
        if reply.starts_with(b"-")
            && let Some(at) = find(reply, &target.digest)
        {
            out[start + at..][..size_of::<Sha>()].copy_from_slice(&target.text_digest);
        }
        if is_missing(reply) {
            // SCRIPT FLUSH has removed the others, too.
            self.loaded.clear();
        } else if target.is_runner && !reply.starts_with(b"-") {
            self.count_use(target);
        }
    }

    /// Only a text that has run is wrapped, because the wrapping would change its syntax errors.
    fn count_use(&mut self, target: &Target) {
        let Some(known) = self.texts.known.get_mut(&target.text_digest) else { return };
        let cost = known.uses.saturating_mul(known.text.len() + USE_BYTES);
        known.uses += 1;
        if cost >= WRAPPING_BYTES && known.wrapped.is_none() && self.texts.wrapped < WRAPPED_MAX {
            known.wrapped = Some(sha(&wrap(&known.text, &self.script_prefix, SCRIPT_END)));
            self.texts.wrapped += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::settings::Settings;

    fn target(recorder: &mut Recorder, text: &str) -> Target {
        let digest = recorder.remember(text.as_bytes());
        recorder.target(digest).unwrap()
    }

    fn uses_of_runner(recorder: &mut Recorder, text: &str, reply: &[u8]) -> usize {
        let runs = |_: &usize| {
            let target = target(recorder, text);
            recorder.on_reply(&target, reply, &mut Vec::new());
            target.is_runner
        };
        (0..50).take_while(runs).count()
    }

    #[test]
    fn texts_share_the_runner_of_their_first_line() {
        let mut recorder = Recorder::new(&Settings::default());
        let [one, other, flagged, cut] =
            ["return 1", "return 2", "#!lua\nreturn 1", "#!lua"].map(|text| target(&mut recorder, text));
        assert!(one.digest == other.digest && one.digest != flagged.digest);
        assert_eq!(flagged.arguments().unwrap().1, b"\nreturn 1");
        assert_eq!(recorder.code(&flagged), [b"#!lua\n", &recorder.code(&one)[..]].concat());
        assert_eq!(recorder.code(&cut), b"#!lua");
    }

    #[test]
    fn a_limited_number_of_texts_is_wrapped_after_repeated_uses() {
        let mut recorder = Recorder::new(&Settings::default());
        assert_eq!(uses_of_runner(&mut recorder, "return (", b"-ERR Error compiling script\r\n"), 50);
        assert_eq!(uses_of_runner(&mut recorder, &" ".repeat(100_000), b":1\r\n"), 2);
        let uses: Vec<usize> =
            (0..WRAPPED_MAX).map(|at| uses_of_runner(&mut recorder, &format!("return {at}"), b":1\r\n")).collect();
        assert_eq!(uses, [vec![17; WRAPPED_MAX - 1], vec![50]].concat());
        let wrapped = target(&mut recorder, "return 0");
        assert!(recorder.code(&wrapped).ends_with(b"]] return 0\nend)") && wrapped.arguments().is_none());
    }
}
