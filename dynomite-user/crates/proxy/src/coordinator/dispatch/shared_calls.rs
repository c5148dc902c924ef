//! The simple runs that several clients have made in one wake-up share a call, because the writers of two nodes spend much
//! more on a call than on a further request in it. Each client has one call in progress for a shard, so those runs are
//! concurrent, and any order of them is valid.

use bytes::Bytes;
use dynomite_log::call::Call;
use dynomite_log::{COSTLY_SHARERS_MAX, is_pop};
use dynomite_protocol::{Request, Routing};
use smallvec::SmallVec;

use super::lanes::Run;

const CLIENTS_MAX: usize = 64;
const COSTLY_MAX: usize = 64;
/// The writer repeats a call that a relay may have lost only below this size.
const BYTES_MAX: usize = 16 << 10;
/// A run loses at most so much of its time limit to another one.
const TIMEOUT_MILLIS_STEP: u32 = 16;

/// Returns true if a request needs nothing of its call but a place in it. A pop may have to wait for a blocked client.
#[inline]
pub(super) fn may_share(request: &Request<'_>) -> bool {
    let command = request.command;
    matches!(command.routing, Routing::Normal | Routing::OwnRack)
        && request.key.is_some()
        && !command.runs_script()
        && !is_pop(command)
}

/// The runs of one call, in the order of their requests.
pub(crate) struct Group {
    pub runs: SmallVec<Box<Run>, 1>,
    pub bytes: usize,
    costly: usize,
    /// The time that the call has left, in milliseconds.
    timeout: u32,
}

impl Group {
    pub fn of(run: Box<Run>, timeout: u32) -> Group {
        Group { bytes: run.frames.len(), costly: run.costly, runs: SmallVec::from([run]), timeout }
    }

    #[inline]
    pub fn admits(&self, run: &Run, timeout: u32) -> bool {
        let kind = |Run { call, tokens, .. }: &Run| {
            (
                tokens.id(),
                call.level,
                call.database,
                call.has_writes,
                call.needs_leader,
                call.is_resp3,
                call.reads_by_leader,
            )
        };
        self.runs[0].may_share
            && self.runs.len() < CLIENTS_MAX
            && self.costly + run.costly <= COSTLY_MAX
            && (run.costly == 0 || self.runs.len().min(self.costly) < COSTLY_SHARERS_MAX)
            && self.bytes + run.frames.len() < BYTES_MAX
            && self.timeout.abs_diff(timeout) < TIMEOUT_MILLIS_STEP
            && kind(&self.runs[0]) == kind(run)
    }

    pub fn add(&mut self, run: Box<Run>, timeout: u32) {
        self.bytes += run.frames.len();
        self.costly += run.costly;
        self.timeout = self.timeout.min(timeout);
        self.runs.reserve(CLIENTS_MAX - self.runs.len());
        self.runs.push(run);
    }

    /// Returns the call. Shared runs keep their frames, because each may have to be sent alone.
    pub fn make_call(&mut self) -> Call {
        let frames = match &mut self.runs[..] {
            [run] if !run.may_share || self.bytes >= BYTES_MAX => {
                run.call.frames = std::mem::take(&mut run.frames).into();
                run.call.frames.clone()
            }
            runs => {
                let mut frames = Vec::with_capacity(self.bytes);
                for run in runs {
                    frames.extend_from_slice(&run.frames);
                }
                Bytes::from(frames)
            }
        };
        Call {
            frames,
            requests: self.runs.iter().map(|run| run.tickets.len() as u32).sum(),
            sharers: self.runs.len() as u16 - 1,
            started: Some(self.runs[0].started),
            timeout: self.timeout,
            scripts: std::mem::take(&mut self.runs[0].call.scripts),
            ..self.runs[0].call.clone()
        }
    }
}
