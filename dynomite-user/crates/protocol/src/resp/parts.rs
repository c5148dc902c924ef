//! Divides a transaction into one transaction for each owner of its keys, and joins their replies.
//! Knows nothing of: owners; the caller assigns a group number to each key.

use smallvec::SmallVec;

use super::elements::Elements;
use super::state::{EXEC, MULTI};
use super::{encode, transaction};
use crate::commands::{Routing, Stateful};
use crate::{Merge, split};

/// The commands of one group, from MULTI to EXEC.
#[derive(Debug)]
pub struct Part {
    pub frames: Vec<u8>,
    /// The number of replies. The last one is the reply to EXEC.
    pub replies: u32,
}

/// Says for each command which parts answer it.
#[derive(Debug, Default)]
pub struct Places(Vec<(SmallVec<u32, 2>, Option<Merge>)>);

/// `groups` has a number for each key of `frames`, counted from 0 in the order of appearance. A command without a key stays
/// with the last key before it, so that a message follows the write that it announces.
pub fn divide(frames: &[u8], groups: &[u32]) -> (Vec<Part>, Places) {
    let count = groups.iter().max().map_or(1, |last| last + 1);
    let mut parts: Vec<Part> = (0..count).map(|_| Part { frames: MULTI.to_vec(), replies: 2 }).collect();
    let mut add = |group: u32, frame: &[u8]| {
        let part = &mut parts[group as usize];
        part.frames.extend_from_slice(frame);
        part.replies += 1;
        group
    };
    let (mut places, mut rest, mut last) = (Places::default(), groups, 0);
    transaction::each(frames, |request| {
        if matches!(request.command.routing, Routing::Stateful(Stateful::Multi | Stateful::Exec)) {
            return;
        }
        let own = rest.split_off(..request.keys().count()).unwrap_or_default();
        last = own.last().copied().unwrap_or(last);
        places.0.push(if own.iter().any(|group| *group != last) && split::is_splittable(request.command) {
            let mut own = own.iter().copied();
            let split = split::split(request, |_| own.next().unwrap_or_default());
            (split.fragments.iter().map(|fragment| add(fragment.group, &fragment.frame)).collect(), Some(split.merge))
        } else {
            (SmallVec::from([add(last, request.frame)]), None)
        });
    });
    parts.iter_mut().for_each(|part| part.frames.extend_from_slice(EXEC));
    (parts, places)
}

impl Places {
    /// Appends the reply to EXEC. If only some parts have failed, each of their commands gets the error of its part.
    pub fn join(&self, replies: &[&[u8]], out: &mut Vec<u8>) {
        let mut elements: Vec<Option<Elements<'_>>> = replies.iter().map(|reply| Elements::of(reply)).collect();
        if elements.iter().all(Option::is_none) {
            // EXECABORT says that nothing was executed, which a timeout of another part leaves open.
            let error = replies.iter().min_by_key(|reply| reply.starts_with(b"-EXECABORT"));
            return out.extend_from_slice(error.copied().unwrap_or_default());
        }
        encode::array_head(self.0.len(), out);
        for (groups, merge) in &self.0 {
            let next = |group: &u32| match &mut elements[*group as usize] {
                Some(elements) => elements.next().unwrap_or(b"-ERR Dynomite: The reply of an owner is incomplete\r\n"),
                None => replies[*group as usize],
            };
            let own: SmallVec<&[u8], 2> = groups.iter().map(next).collect();
            match merge {
                Some(merge) => merge.merge(&own, out),
                None => out.extend_from_slice(own[0]),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The digit of a key is its group.
    fn divided(lines: &str) -> (Vec<String>, Places) {
        let (mut frames, mut groups) = (Vec::new(), Vec::new());
        for line in format!("MULTI|{lines}|EXEC").split('|') {
            encode::command(&line.split(' ').collect::<Vec<_>>(), &mut frames);
        }
        transaction::each(&frames, |request| groups.extend(request.keys().map(|key| u32::from(key[1] - b'0'))));
        let (parts, places) = divide(&frames, &groups);
        let show = |part: &Part| {
            let mut lines = Vec::new();
            transaction::each(&part.frames, |request| lines.push(request.arguments().collect::<Vec<_>>().join(&b' ')));
            assert_eq!(lines.len(), part.replies as usize);
            String::from_utf8(lines.join(&b'|')).unwrap()
        };
        (parts.iter().map(show).collect(), places)
    }

    fn joined(places: &Places, replies: [&str; 2]) -> String {
        let (replies, mut out) = (replies.map(|reply| format!("{reply}|").replace('|', "\r\n")), Vec::new());
        places.join(&[replies[0].as_bytes(), replies[1].as_bytes()], &mut out);
        String::from_utf8(out).unwrap().replace("\r\n", "|")
    }

    #[test]
    fn each_owner_gets_its_commands_in_their_order() {
        let (parts, places) = divided("PING|INCR a0|MGET b1 a0 c1|PUBLISH news x|DEL a0 b1|RENAME a0 d0");
        let first = "MULTI|PING|INCR a0|mget a0|del a0|RENAME a0 d0|EXEC";
        assert_eq!(parts, [first, "MULTI|mget b1 c1|PUBLISH news x|del b1|EXEC"]);
        let replies = ["*5|+PONG|:7|*1|$1|7|:1|-ERR no such key", "*3|*2|$1|b|$-1|:3|:1"];
        assert_eq!(joined(&places, replies), "*6|+PONG|:7|*3|$1|b|$1|7|$-1|:3|:2|-ERR no such key|");
    }

    #[test]
    fn the_reply_shows_which_commands_were_executed() {
        let (_, places) = divided("INCR a0|INCR b1|MSET a0 1 b1 2");
        assert_eq!(joined(&places, ["*2|:1|+OK", "-EXECABORT full"]), "*3|:1|-EXECABORT full|-EXECABORT full|");
        assert_eq!(joined(&places, ["-EXECABORT full", "-ERR timeout"]), "-ERR timeout|");
        assert_eq!(joined(&places, ["-EXECABORT full", "-EXECABORT full"]), "-EXECABORT full|");
    }
}
