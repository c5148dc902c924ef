//! Finds out what the write of a caching client has changed. A *probe* is a PTTL and a WATCH, whose guard is a key's version.
//! The leader executes a probe, the write and a second probe in one call, so no other write comes between them.
//!
//! A client with NOLOOP needs the versions for `OwnWrites`. Any other client must hear of its script's writes before the reply.

use dynomite_base::Moment;
use dynomite_log::call::{Level, Replies};
use dynomite_log::{Frames, Value};
use dynomite_protocol::resp::encode::{self, Version};
use dynomite_protocol::{Flags, Key, Kind, Request, split};

use crate::coordinator::clients::own_writes::{Action, KeyVersion};
use crate::coordinator::run::in_flight::Ticket;
use crate::coordinator::run::{ReplyTo, ReplyTransform, Work};
use crate::coordinator::{ClientId, Coordinator, Effects};

/// The lanes of checks have the id of their client with this bit, so a blocked client does not hold them up.
const CHECK_LANE: u64 = 1 << 62;

/// A call with probes.
pub(crate) struct ProbedCall {
    /// The id of the client's session.
    id: u64,
    keys: Vec<Key>,
    purpose: Purpose,
}

enum Purpose {
    /// The reply to the script has this position.
    Script {
        position: u64,
    },
    NoLoop {
        were_cached: Vec<bool>,
        overwrites: bool,
    },
    Check(u64),
}

/// The first key is watched twice, which shows whether the leader's guards are versions.
fn probe(keys: &[Key]) -> Vec<u8> {
    let (mut frames, mut watch) = (Vec::new(), vec![&b"WATCH"[..], &keys[0]]);
    for key in keys {
        encode::command(&[&b"PTTL"[..], key], &mut frames);
        watch.push(key);
    }
    encode::command(&watch, &mut frames);
    frames
}

/// Removes the replies to the probes of so many keys, and returns the versions from each probe.
fn take_versions(replies: &mut Replies, keys: usize) -> Option<Vec<KeyVersion>> {
    let guards = std::mem::take(&mut replies.guards);
    let (mut frames, mut versions, mut kept) = (Frames(&replies.frames), Vec::new(), Vec::new());
    for guards in guards.chunks_exact(keys + 1) {
        for guard in &guards[1..] {
            let ttl_millis = frames.next().and_then(|frame| Value::of(frame).integer());
            versions.push(ttl_millis.map(|ttl_millis| KeyVersion { guard: guard.clone(), ttl_millis }));
        }
        // The reply to WATCH is skipped. The client's reply follows the first probe, and messages follow the second one.
        kept.extend_from_slice(frames.nth(1).unwrap_or_default());
    }
    kept.extend_from_slice(frames.0);
    replies.frames = kept.into();
    let has_versions = matches!(&guards[..], [first, second, ..] if first.has_version_of(second));
    if has_versions { versions.into_iter().collect() } else { None }
}

impl Coordinator {
    /// Sends a write with probes if its client needs them. Returns false if the request takes the usual way.
    pub(super) fn log_with_probes(
        &mut self,
        client: ClientId,
        request: &Request<'_>,
        (reply_to, transform): (ReplyTo, ReplyTransform),
        now: Moment,
    ) -> bool {
        let (command, is_script) = (request.command, request.command.runs_script());
        let Some(Some(state)) = self.clients.get(client.0 as usize) else { return false };
        let Some(tracking) = state.session.tracking() else { return false };
        if command.kind != Kind::Write || request.key.is_none() || !(is_script || tracking.is_no_loop) {
            return false;
        }
        let mut keys: Vec<Key> = request.keys().map(Key::from).collect();
        keys.sort_unstable();
        keys.dedup();
        let were_cached: Vec<bool> = keys.iter().map(|key| self.caches.tracks(&state.session, key)).collect();
        let will_be_cached = is_script && tracking.is_no_loop && !tracking.is_broadcast && tracking.caches_next();
        // The writer cannot split a call with WATCH when its shard is divided.
        if !(will_be_cached || were_cached.contains(&true)) || keys.len() > 1 && split::is_splittable(command) {
            return false;
        }
        let (id, is_resp3) = (state.session.id(), state.session.version() == Version::Resp3);
        let purpose = match tracking.is_no_loop {
            true => Purpose::NoLoop { were_cached, overwrites: command.has(Flags::OVERWRITES) },
            false => Purpose::Script { position: state.reply_queue.end() - 1 },
        };
        let probe = probe(&keys);
        let frames = [&probe, request.frame, &probe].concat();
        let Some(mut prepared) = self.run_alone(client, Some(self.token(&keys[0])), frames) else { return false };
        if let (Purpose::NoLoop { .. }, Some(writes)) = (&purpose, self.caches.own_writes(id)) {
            for key in &keys {
                writes.begin(key, now);
            }
        }
        let call = &mut prepared.run.call;
        call.has_writes = true;
        call.has_scripts = is_script;
        call.is_resp3 = is_resp3;
        if is_script {
            call.scripts.extend(self.script_text(request));
        }
        self.submit(prepared, (reply_to, Work::Logged, transform), now);
        self.expect_probes(ProbedCall { id, keys, purpose });
        true
    }

    /// Marks the call that was just submitted.
    fn expect_probes(&mut self, call: ProbedCall) {
        if let Some(run) = self.lanes.newest() {
            self.caches.probed_calls.insert(run.tickets[0], call);
        }
    }

    /// Asks the leader for a key's version. Returns false if the log takes no call now.
    pub(crate) fn check_version(&mut self, client: ClientId, key: &[u8], number: u64, now: Moment) -> bool {
        if !self.has_log() || self.control.fence.is_on() {
            return false;
        }
        let keys = vec![Key::from(key)];
        let Some(mut prepared) = self.run_alone(client, Some(self.token(key)), probe(&keys)) else { return false };
        let id = prepared.id;
        prepared.id |= CHECK_LANE;
        prepared.run.call.level = Level::One;
        prepared.run.call.is_cached = true;
        self.submit(prepared, (ReplyTo::Nobody, Work::Logged, ReplyTransform::AsIs), now);
        self.expect_probes(ProbedCall { id, keys, purpose: Purpose::Check(number) });
        true
    }

    /// Acts on the probes of a call, if it has any, and removes their replies.
    pub(crate) fn take_probes(
        &mut self,
        ticket: Ticket,
        replies: &mut Replies,
        now: Moment,
        effects: &mut impl Effects,
    ) {
        let Some(ProbedCall { id, keys, purpose }) = self.caches.probed_calls.remove(&ticket) else { return };
        let versions = take_versions(replies, keys.len()).unwrap_or_default();
        for (at, key) in keys.iter().enumerate() {
            let pair = versions.get(at).zip(versions.get(keys.len() + at)).map(<[_; 2]>::from);
            let has_changed = pair.is_some_and(|[before, after]| !before.equals(after));
            let Some(writes) = self.caches.own_writes(id) else { return };
            let action = match &purpose {
                Purpose::Script { position } => {
                    if has_changed {
                        self.invalidate_before(*position, id, Some(&[key]), effects);
                    }
                    Action::Nothing
                }
                Purpose::NoLoop { were_cached, overwrites } => {
                    writes.end(key, pair, were_cached[at] && !(*overwrites && has_changed), now)
                }
                Purpose::Check(number) => writes.on_checked(key, *number, versions.first()),
            };
            if self.start_check(id, key, action, now) == Action::Invalidate {
                self.invalidate(id, Some(&[key]), effects);
            }
        }
    }
}
