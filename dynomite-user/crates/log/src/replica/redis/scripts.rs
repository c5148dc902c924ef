//! The commands that run a client's script with the recorder.
//!
//! The datastore gets a script once on a connection, and then only its digest. SCRIPT FLUSH may remove it at any time, and a
//! transaction goes on behind NOSCRIPT. A client that has sent the text must not get that error:
//!
//! | the other writes of the call are | the call |
//! |---|---|
//! | uses of the same script of the datastore | has written nothing after that error, and is executed again |
//! | any others | has SCRIPT LOAD before it in the same transaction |

use dynomite_protocol::resp::script_digest::Sha;
use dynomite_protocol::resp::{encode, transaction};
use dynomite_protocol::{Kind, Request, ScriptUse};

use super::calls::{Plan, Planned};
use crate::context::Context;
use crate::datastore::batch::Batch;
use crate::datastore::redis::recorder::{self, Target, owners};
use crate::datastore::request::is_bracket;
use crate::model::call::Call;
use crate::repair::queue::Queue;
use crate::replica::batches::flight::Flight;
use crate::replica::execute::Executor;
use crate::transport::view::View;

/// The scripts of one call.
#[derive(Default)]
pub struct Scripts {
    /// Each with the address of its request.
    targets: Vec<(usize, Target)>,
    /// The datastore may lack the call's only script, and the call is then executed again.
    pub is_repeatable: bool,
}

impl Scripts {
    /// Loads the scripts that a call needs. These commands belong to no request, so they stay if the datastore refuses one.
    pub fn plan(call: &Call, requests: &mut Plan, flight: &mut Flight, cx: &mut Context) -> Scripts {
        let (mut targets, mut has_other_writes, mut has_text) = (Vec::new(), false, false);
        transaction::each_or_name(&call.frames, |request| {
            let Ok(request) = request else { return };
            let (command, word) = (request.command, request.argument(1).unwrap_or_default());
            let digest = match command.script {
                ScriptUse::Text | ScriptUse::Digest if !request.has_valid_key_count() => None,
                ScriptUse::Text => Some(cx.recorder.remember(word)),
                ScriptUse::Digest => Sha::try_from(word.to_ascii_lowercase()).ok(),
                _ => return has_other_writes |= command.kind == Kind::Write && !is_bracket(request),
            };
            has_text |= command.script == ScriptUse::Text;
            let is_refused = command.kind == Kind::Write && flight.write_error.is_some();
            let target = digest.filter(|_| !is_refused).and_then(|digest| cx.recorder.target(digest));
            targets.extend(target.map(|target| (request.frame.as_ptr().addr(), target)));
        });
        let is_mixed = has_other_writes || targets.windows(2).any(|pair| pair[0].1.digest != pair[1].1.digest);
        for (_, target) in &targets {
            // A client that has just loaded a new text expects no NOSCRIPT either.
            let must_be_certain = is_mixed && (has_text || target.is_runner);
            if !flight.loads.contains(&target.digest) && (cx.recorder.loaded.insert(target.digest) || must_be_certain) {
                flight.batch.push_words(&[b"SCRIPT", b"LOAD", &cx.recorder.code(target)]);
                flight.loads.push(target.digest);
                requests.push(Planned::Load(target.digest));
            }
        }
        let is_repeatable = !is_mixed && targets.first().is_some_and(|(_, one)| !flight.loads.contains(&one.digest));
        Scripts { targets, is_repeatable }
    }

    fn target(&self, request: &Request<'_>) -> Option<&Target> {
        let at = self.targets.binary_search_by_key(&request.frame.as_ptr().addr(), |(address, _)| *address).ok()?;
        Some(&self.targets[at].1)
    }
}

impl Executor {
    /// Returns the last arguments of a script, which only the recorder sees.
    fn recorder_arguments(&self, queue: &Queue, request: &Request<'_>, flight: &Flight, view: &View) -> Vec<Vec<u8>> {
        let (mut words, datacenters, command) = (Vec::new(), view.ring.datacenters(), request.command);
        let has_recorder =
            || command.script != ScriptUse::Function || self.libraries.records(request.argument(1).unwrap_or_default());
        if let Some(rule) = owners::rule(view).filter(|_| has_recorder()) {
            words.extend([rule, owners::OWNERS.into()]);
        }
        if datacenters > 1 && (command.script != ScriptUse::Function || self.libraries.may_add_entries()) {
            words.extend([format!("{}/{datacenters}", view.members.datacenter).into(), recorder::DATACENTER.into()]);
        }
        let forbidden = if flight.decides() { queue.forbidden_keys(view) } else { Vec::new() };
        if !forbidden.is_empty() {
            words.extend([forbidden, recorder::FORBIDS.into()]);
        }
        words
    }

    pub fn plan_script(
        &self,
        queue: &Queue,
        request: &Request<'_>,
        (call, scripts): (&Call, &Scripts),
        flight: &mut Flight,
        cx: &Context,
    ) -> Planned {
        let (hidden, target) = (self.recorder_arguments(queue, request, flight, cx), scripts.target(request));
        let (mut words, for_runner): (Vec<&[u8]>, _) =
            (request.arguments().collect(), target.and_then(Target::arguments));
        // The datastore checks the arguments, and must not find an unknown script without the recorder.
        let digest = target.map_or(&[b'0'; size_of::<Sha>()], |target| &target.digest);
        match request.command.script {
            ScriptUse::Text if request.command.kind == Kind::Read => (words[0], words[1]) = (b"EVALSHA_RO", digest),
            ScriptUse::Text => (words[0], words[1]) = (b"EVALSHA", digest),
            ScriptUse::Digest if words[1].len() == digest.len() => words[1] = digest,
            _ => {}
        }
        // The hidden arguments must not stand in for missing keys.
        if request.has_valid_key_count() {
            words.extend(hidden.iter().map(Vec::as_slice));
            words.extend(for_runner.iter().flat_map(|(forms, text)| [forms.as_bytes(), text]));
        }
        let batch = &mut flight.batch;
        if call.is_resp3 {
            batch.push_words(&[b"HELLO", b"3"]);
        }
        batch.push_words(&words);
        // The effects of a script are in its records.
        batch.allow_dropping();
        if call.is_resp3 {
            batch.push_words(&[b"HELLO", b"2"]);
        }
        // The length of the list says where the records of this script end.
        in_own_database(&[b"LLEN"], &[], batch, cx);
        request.keys().for_each(|key| encode::bulk(&call.database().name(key), &mut flight.written));
        Planned::Script { target: target.cloned().map(Box::new), is_resp3: call.is_resp3 }
    }
}

/// Adds three commands, of which the second one works on the list of records.
pub fn in_own_database(before: &[&[u8]], after: &[&[u8]], batch: &mut Batch, cx: &Context) {
    batch.in_own_database(&cx.names, |batch| {
        batch.push_words(&[before, &[cx.names.recording.as_bytes()], after].concat());
    });
}
