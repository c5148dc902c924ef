//! The commands that run a client's script with the recorder.

use dynomite_protocol::resp::encode;
use dynomite_protocol::resp::repair::Sha;
use dynomite_protocol::{Request, ScriptUse};

use super::Replica;
use super::execute::Planned;
use super::flight::Flight;
use crate::batch::Batch;
use crate::call::Call;
use crate::context::Context;
use crate::recorder::{self, owners};
use crate::version::Version;
use crate::view::View;

impl Replica {
    /// Returns the last arguments of a script, which only the recorder sees.
    pub(super) fn recorder_arguments(
        &self,
        request: &Request<'_>,
        call: &Call,
        flight: &Flight,
        view: &View,
    ) -> Vec<Vec<u8>> {
        let (mut words, datacenters, command) = (Vec::new(), view.ring.datacenters(), request.command);
        let has_recorder =
            || command.script != ScriptUse::Function || self.libraries.records(request.argument(1).unwrap_or_default());
        if let Some(rule) = owners::rule(view).filter(|_| has_recorder()) {
            words.extend([rule, owners::OWNERS.into()]);
        }
        if view.version < Version::HISTORIES && has_recorder() {
            words.push(recorder::DUMPS.into());
        }
        if datacenters > 1 && (command.script != ScriptUse::Function || self.libraries.may_add_entries()) {
            words.extend([format!("{}/{datacenters}", view.members.datacenter).into(), recorder::DATACENTER.into()]);
        }
        let forbidden = if flight.decides() { self.forbidden_keys(call.database(), view) } else { Vec::new() };
        if !forbidden.is_empty() {
            words.extend([forbidden, recorder::FORBIDS.into()]);
        }
        words
    }
}

pub(super) fn plan_script(
    request: &Request<'_>,
    call: &Call,
    hidden: &[Vec<u8>],
    flight: &mut Flight,
    cx: &mut Context,
) -> Planned {
    let (mut words, is_resp3): (Vec<&[u8]>, _) = (request.arguments().collect(), call.is_resp3);
    let has_keys = request.has_valid_key_count();
    let digest = match request.command.script {
        ScriptUse::Text => has_keys.then(|| cx.recorder.remember(words[1])),
        ScriptUse::Digest => Sha::try_from(words[1].to_ascii_lowercase()).ok(),
        _ => None,
    };
    let known = digest.and_then(|digest| cx.recorder.find(&digest)).cloned();
    let (batch, mut skipped) = (&mut flight.batch, usize::from(is_resp3));
    let wrapped = match (&known, digest) {
        (Some((text, _)), Some(digest)) if request.command.script == ScriptUse::Text => {
            if !cx.recorder.checked.contains(&digest) {
                batch.push_words(&[words[0], &recorder::syntax_check(text), b"0"]);
                skipped += 1;
            }
            cx.recorder.wrap_script(text)
        }
        (Some((text, wrapped)), Some(digest)) => {
            if cx.recorder.loaded.insert(digest) {
                batch.push_words(&[b"SCRIPT", b"LOAD", &cx.recorder.wrap_script(text)]);
                skipped += 1;
            }
            wrapped.to_vec()
        }
        // The datastore checks the arguments, and must not find the script without the recorder.
        (None, Some(_)) => vec![b'0'; size_of::<Sha>()],
        _ if request.command.script == ScriptUse::Text => cx.recorder.wrap_script(words[1]),
        _ => words[1].to_vec(),
    };
    words[1] = &wrapped;
    // The hidden arguments must not stand in for missing keys.
    if has_keys {
        words.extend(hidden.iter().map(Vec::as_slice));
    }
    if is_resp3 {
        batch.push_words(&[b"HELLO", b"3"]);
    }
    batch.push_words(&words);
    if is_resp3 {
        batch.push_words(&[b"HELLO", b"2"]);
    }
    // The length of the list says where the records of this script end.
    in_own_database(&[b"LLEN"], &[], batch, cx);
    request.keys().for_each(|key| encode::bulk(&call.database().name(key), &mut flight.written));
    Planned::Script { digest, skipped, is_resp3 }
}

/// Adds three commands, of which the second one works on the list of records.
pub(super) fn in_own_database(before: &[&[u8]], after: &[&[u8]], batch: &mut Batch, cx: &Context) {
    batch.in_own_database(&cx.names, |batch| {
        batch.push_words(&[before, &[cx.names.recording.as_bytes()], after].concat());
    });
}
