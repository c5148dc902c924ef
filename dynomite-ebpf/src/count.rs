//! bump(Reason): every exit of every program is counted, per processor.
//! Programs interrupt each other (see `maps::SCRATCH`), so that each number is added to in one instruction. The lock costs
//! little on memory that no other processor touches.

use dynomite_common::flow::Count;
use dynomite_common::reason::{Reason, Tally};

use crate::maps::{ANSWERS, TALLIES};

#[inline(always)]
pub fn bump(reason: Reason, bytes: u64) {
    if let Some(tally) = TALLIES.get_ptr_mut(reason as u32) {
        add_to(tally, bytes);
    }
}

/// Counts one event and its bytes.
#[inline(always)]
pub fn add_to(tally: *mut Tally, bytes: u64) {
    // SAFETY: an element of a map, which outlives the program.
    unsafe {
        add(&raw mut (*tally).times, 1);
        add(&raw mut (*tally).bytes, bytes);
    }
}

/// A request of a command went to the datastore.
#[inline(always)]
pub fn asked(number: u32, bytes: u64) {
    if let Some(answers) = ANSWERS.get_ptr_mut(number) {
        // SAFETY: as above.
        unsafe {
            add(&raw mut (*answers).requests, 1);
            add(&raw mut (*answers).request_bytes, bytes);
        }
    }
}

/// Bytes of the reply went to the client, or with the last of them the reply.
#[inline(always)]
pub fn answered(number: u32, replies: u64, bytes: u64) {
    if let Some(answers) = ANSWERS.get_ptr_mut(number) {
        // SAFETY: as above.
        unsafe {
            add(&raw mut (*answers).replies, replies);
            add(&raw mut (*answers).reply_bytes, bytes);
        }
    }
}

/// A whole reply of this size went to the client in one piece.
#[inline(always)]
pub fn answered_whole(number: u32, bytes: u64) {
    if (bytes == b"$-1\r\n".len() as u64 || bytes == b"_\r\n".len() as u64)
        && let Some(answers) = ANSWERS.get_ptr_mut(number)
    {
        // SAFETY: as above.
        unsafe { add(&raw mut (*answers).nils, 1) };
    }
}

/// # Safety
/// `number` is an aligned word that lives for as long as the program runs.
#[inline(always)]
unsafe fn add(number: *mut u64, value: u64) {
    // SAFETY: a `Count` is such a word, too.
    unsafe { &*number.cast::<Count>() }.add(value);
}
