//! Finds out which sizes the datastore takes. `batch/sizes.rs` keeps a batch within them.
//!
//! The replica reads the limits on each connection, and again before each large call, because a closed connection would fail other
//! calls and end its leadership. The datastore may deny CONFIG, or a proxy may have limits of its own. So each connection that
//! is lost during a large batch makes the next such batch more careful:
//!
//! | losses in a row | a large batch |
//! |---|---|
//! | 1 | has its long words in parts |
//! | 2 | is one script, and has no calls |
//! | 5 | leaves out its longest effects, and more of them after each further loss. Their keys count as refused |
//!
//! The same holds for the limit of the replies, which `batch/spills.rs` keeps. Each connection that is lost during a batch
//! with reads that may be long counts:
//!
//! | the datastore has | a batch spills |
//! |---|---|
//! | named a limit | the writer's own long replies |
//! | named a limit, and closed a connection, or a call is repeated | those of clients, too |
//! | closed three connections, each soon after the last | both, from a size that falls with each further loss |

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use dynomite_base::Moment;
use dynomite_protocol::resp::arguments::Arguments;

use crate::datastore::batch::sizes::{LIMIT_MIN, SAFE_BYTES, Sizes, transaction_bytes};
use crate::datastore::batch::spills::Spill;
use crate::datastore::batch::{Batch, Frames};
use crate::model::effect::Value;
use crate::replica::batches::flight::Flight;
use crate::replica::batches::readings::Reading;
use crate::replica::execute::job::Job;
use crate::transport::view::View;

pub const QUESTION: [&[u8]; 6] = [
    b"CONFIG",
    b"GET",
    b"proto-max-bulk-len",
    b"client-query-buffer-limit",
    b"client-output-buffer-limit",
    b"maxmemory-clients",
];

const LOSSES_FOR_SCRIPT: u32 = 2;
const LOSSES_FOR_LEAVING_OUT: u32 = 5;
const LOSSES_FOR_SPILLING: u32 = 3;
/// A datastore keeps replies of this size in a buffer that no limit counts.
const REPLY_ROOM_MIN: usize = 8 << 10;
/// Shorter effects are never left out.
const EFFECT_BYTES_MIN: usize = 4096;
/// After these times without a loss the replica tries its longest effects again, and forgets the losses.
const LEAVING_OUT_TIME: Duration = Duration::from_secs(30);
const LOSSES_TIME: Duration = Duration::from_secs(600);

#[derive(Clone, Default)]
pub struct SizeLimits {
    /// The sizes that the datastore has named.
    known: Sizes,
    /// The large calls for which they were read.
    checked: Vec<u64>,
    losses: u32,
    lost_at: Moment,
    /// The limit of the replies that the datastore has named.
    output: Option<usize>,
    /// The losses during reads that may be long, and when such reads were last lost or had to be spilled.
    reply_losses: u32,
    long_replies_at: Moment,
}

fn number(text: &[u8]) -> Option<usize> {
    str::from_utf8(text).ok()?.parse().ok()
}

fn is_large(job: &Job) -> bool {
    job.call.frames.len() > SAFE_BYTES
}

impl SizeLimits {
    pub fn known(&self) -> Sizes {
        self.known
    }

    fn losses(&self, now: Moment) -> u32 {
        match now.since(self.lost_at) {
            time if time >= LOSSES_TIME => 0,
            time if time >= LEAVING_OUT_TIME => self.losses.min(LOSSES_FOR_LEAVING_OUT - 1),
            _ => self.losses,
        }
    }

    /// Returns the sizes for everything but the requests of clients, which fail only at a known limit.
    pub fn assumed(&self, now: Moment) -> Sizes {
        let (losses, Sizes { word, transaction, effect }) = (self.losses(now), self.known);
        let shortened = |steps: u32| (LIMIT_MIN >> (2 * steps.min(8))).max(EFFECT_BYTES_MIN);
        Sizes {
            word: if losses > 0 { LIMIT_MIN } else { word },
            transaction: if losses >= LOSSES_FOR_SCRIPT { SAFE_BYTES } else { transaction },
            effect: losses.checked_sub(LOSSES_FOR_LEAVING_OUT).map_or(effect, shortened),
        }
    }

    /// Returns how a batch must spill its long replies. `None`: the datastore takes all.
    #[inline]
    pub fn spill(&self, flight: &Flight, view: &View) -> Option<Spill> {
        if self.output.is_none() && self.reply_losses < LOSSES_FOR_SPILLING {
            return None;
        }
        let losses = if view.now.since(self.long_replies_at) < LOSSES_TIME { self.reply_losses } else { 0 };
        let assumed = losses.checked_sub(LOSSES_FOR_SPILLING).map(|steps| LIMIT_MIN >> (2 * steps.min(8)));
        let limit = self.output.into_iter().chain(assumed).min()?;
        // The list is a write, which such a datastore refuses.
        (flight.write_error.is_none() && !view.settings.has_memcached()).then(|| Spill {
            // The other replies need room, too, and so do the batches of the other shards.
            room: (view.share_of(limit as u64 / 2) as usize).max(REPLY_ROOM_MIN),
            covers_clients: losses > 0 || flight.jobs.iter().any(|running| running.job.call.is_repeated),
            list: (view.settings.own_database(), view.settings.own_key(&format!("spilled:{:016x}", view.tokens.id()))),
            reply_bytes_max: view.settings.limits.replies,
        })
    }

    /// Returns true if a batch may take this call. A call grows by the reads around its writes, and by its keys in the marker.
    #[inline]
    pub fn admits(&self, job: &Job, flight: &Flight, now: Moment) -> bool {
        let used = flight.batch.bytes_to_send() + flight.written.len();
        let needed = 2 * used + 4 * job.call.frames.len();
        needed <= SAFE_BYTES || {
            let room = self.assumed(now).transaction;
            (needed <= room || flight.jobs.is_empty() && used <= room / 32)
                && (!is_large(job) || self.checked.contains(&job.task))
        }
    }

    /// Asks for the limits if a large call has arrived.
    pub fn plan(&mut self, flight: &mut Flight, jobs: &VecDeque<Job>, view: &View) {
        self.checked.retain(|task| jobs.iter().any(|job| job.task == *task));
        let new: Vec<&Job> = jobs.iter().filter(|job| is_large(job) && !self.checked.contains(&job.task)).collect();
        if new.is_empty() {
            return;
        }
        let words = new.iter().flat_map(|job| Frames(&job.call.frames)).flat_map(Arguments::of);
        let lengths: BTreeSet<usize> = words.map(<[u8]>::len).filter(|length| *length > LIMIT_MIN).collect();
        flight.batch.push_words(&QUESTION);
        // GETBIT refuses an offset beyond the longest word, and needs no right to CONFIG.
        let key = view.settings.own_key("absent");
        for length in &lengths {
            flight.batch.push_words(&[b"GETBIT", key.as_bytes(), (8 * length - 1).to_string().as_bytes()]);
        }
        flight.readings.push(Reading::Limits { tasks: new.iter().map(|job| job.task).collect(), lengths });
    }

    pub fn on_reading(&mut self, tasks: Vec<u64>, lengths: &BTreeSet<usize>, replies: &mut Frames<'_>) {
        self.on_configuration(replies.take_one());
        for length in lengths {
            match replies.take_one() {
                [b':', ..] => self.known.word = self.known.word.max(*length),
                error if error.starts_with(b"-ERR bit offset") => self.known.word = self.known.word.min(length - 1),
                _ => {}
            }
        }
        self.checked.extend(tasks);
    }

    /// Takes the reply to `QUESTION`.
    pub fn on_configuration(&mut self, reply: &[u8]) {
        let mut of_output = Vec::new();
        for [name, value] in Value::of(reply).texts().as_chunks::<2>().0 {
            match number(value).filter(|limit| *limit >= LIMIT_MIN) {
                Some(limit) if *name == QUESTION[2] => self.known.word = limit,
                Some(limit) if *name == QUESTION[3] => self.known.transaction = transaction_bytes(limit),
                // The value begins with `normal`, and the hard and the soft limit of that class.
                _ if *name == QUESTION[4] => {
                    of_output.extend(value.split(|byte| *byte == b' ').skip(1).take(2).filter_map(number));
                }
                // All clients share this limit.
                _ if *name == QUESTION[5] => of_output.extend(number(value).map(|limit| limit / 2)),
                _ => {}
            }
        }
        self.output = of_output.into_iter().filter(|limit| *limit > 0).min();
    }

    pub fn on_executed(&mut self, batch: &Batch, reply_bytes: usize, now: Moment) {
        if batch.has_needed_spill(reply_bytes) {
            self.long_replies_at = now;
        }
        if self.losses > LOSSES_FOR_SCRIPT && batch.bytes_to_send() > SAFE_BYTES && !batch.has_left_out() {
            self.losses = LOSSES_FOR_SCRIPT;
        }
    }

    /// The datastore has lost writes, so no limit has ended the last connection.
    pub fn on_restart(&mut self) {
        self.reply_losses = self.reply_losses.saturating_sub(1);
    }

    pub fn on_lost(&mut self, flight: &Flight, now: Moment) {
        if flight.batch.has_long_reads() {
            let time = if self.reply_losses < LOSSES_FOR_SPILLING { LEAVING_OUT_TIME } else { LOSSES_TIME };
            let before = if now.since(self.long_replies_at) < time { self.reply_losses } else { 0 };
            (self.reply_losses, self.long_replies_at) = (before.saturating_add(1), now);
        }
        if flight.batch.bytes_to_send() > SAFE_BYTES {
            // The calls of a lost batch do not return for ever, so no effect is left out for them.
            let (before, most) =
                (self.losses(flight.sent_at), if flight.jobs.is_empty() { u32::MAX } else { LOSSES_FOR_SCRIPT });
            (self.losses, self.lost_at) = (before.saturating_add(1).min(most).max(before), now);
        }
    }
}
