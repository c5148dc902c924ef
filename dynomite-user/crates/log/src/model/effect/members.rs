//! The effects of SADD and SMOVE in a datastore whose members of sets can expire.
//!
//! SADD keeps the deadline of a member, and SMOVE takes it along. So the result of either one depends on the time at which
//! a replica executes it. The effect SADD therefore means that its members exist *without* a deadline: the origin reads
//! their deadlines after the command, and each other replica follows the effect by SPERSIST.

use dynomite_protocol::Request;
use dynomite_protocol::resp::arguments::Arguments;
use dynomite_protocol::resp::learned;

use super::forms::{Execution, Form};
use super::{Effect, Kind};

/// The script of a full datastore cannot pass many more words to a command.
const MEMBERS_MAX: usize = 7000;

/// Returns the key and the members whose deadlines are read after the command.
#[inline]
pub fn observed<'a>(form: Form, request: &Request<'a>) -> Option<(&'a [u8], Vec<&'a [u8]>)> {
    if !matches!(form, Form::AddMembers | Form::MoveMember) || !learned::has_member_deadlines() {
        return None;
    }
    let mut words = request.arguments().skip(if form == Form::MoveMember { 2 } else { 1 });
    Some((words.next()?, words.collect()))
}

/// Passes the words of a command for these members.
pub fn with_command(name: &[u8], key: &[u8], members: &[&[u8]], act: impl FnOnce(&[&[u8]])) {
    act(&[&[name, key, b"MEMBERS", members.len().to_string().as_bytes()], members].concat());
}

/// Passes the words of each command that must follow an effect at another replica.
#[inline]
pub fn each_sequel(effect: &Effect, key: &[u8], mut act: impl FnMut(&[&[u8]])) {
    if effect.head.kind == Kind::SetMember && learned::has_member_deadlines() && effect.is_named("sadd") {
        let members: Vec<&[u8]> = Arguments::of(&effect.command).skip(2).collect();
        members.chunks(MEMBERS_MAX).for_each(|members| with_command(b"SPERSIST", key, members, &mut act));
    }
}

/// A member with a deadline was there before, so SADD has not changed it.
pub(super) fn write_addition(execution: &mut Execution<'_>, key: &[u8], out: &mut Vec<u8>) {
    let (head, request, deadlines) = (execution.head(Kind::SetMember, key), execution.request, &execution.numbers[1]);
    if deadlines.iter().all(|deadline| *deadline < 0) {
        return head.write(request.frame, out);
    }
    let lasting = request.arguments().skip(2).zip(deadlines).filter(|(_, deadline)| **deadline < 0);
    let words: Vec<&[u8]> = [b"SADD", key].into_iter().chain(lasting.map(|(member, _)| member)).collect();
    if words.len() > 2 {
        head.write_words(&words, out);
    }
}

pub(super) fn write_move(execution: &mut Execution<'_>, [source, destination, member]: [&[u8]; 3], out: &mut Vec<u8>) {
    execution.head(Kind::SetMember, destination).write_words(&[b"SADD", destination, member], out);
    if let Some(deadline) = execution.numbers[1].first().filter(|deadline| **deadline >= 0).map(i64::to_string) {
        let words = [b"SPEXPIREAT", destination, deadline.as_bytes(), b"MEMBERS", b"1", member];
        execution.head(Kind::Other, destination).write_words(&words, out);
    }
    execution.head(Kind::SetMember, source).write_words(&[b"SREM", source, member], out);
}
