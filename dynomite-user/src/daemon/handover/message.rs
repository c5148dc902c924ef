//! Questions of the process that serves now to those that it has replaced, and their answers.
//! Owns: the form of both. The two ends may be different versions of this program: a question that is not understood has an empty answer.

use std::io::{self, Read, Write};
use std::time::Duration;

use dynomite_ring::{NodeState, Place, Token};
use dynomite_state::{PauseCall, PauseScope, PauseStep};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandoverRequest {
    /// The process with this id serves now. It comes first. The answer is a `PredecessorReport`, as to the next one.
    Serves(i32),
    Report,
    /// The answer is that of `Traffic::take`.
    Traffic,
    Switches(Switches),
    PauseWrites(PauseCall, PauseStep),
    /// Read the users again, and disconnect those that were removed or changed.
    Users,
    /// The node is to end, or its ring changes: close the connections of clients.
    Leave,
}

/// Switches of an operator that matter to existing connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Switches {
    pub state: NodeState,
    pub timeout_factor: u8,
    /// How long clients are to wait (CLIENT PAUSE); zero: they need not.
    pub client_pause: Duration,
    pub pauses_reads: bool,
}

/// How a replaced process is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PredecessorReport {
    pub clients: usize,
    /// It has clients, or hints that were not fetched. Otherwise it is only a `Parent`.
    pub serves: bool,
    /// This process was started by a supervisor that waits for its end. It stays until the node ends.
    pub is_parent: bool,
    /// The file of hints is not written any more.
    pub leaves_file: bool,
    /// Hints that this process has taken since the last report: `Hints::hand_over`.
    pub hints: Vec<u8>,
}

/// Between the words of a message. The last one may contain it.
const SEPARATOR: u8 = 0;

fn join(words: &[&str], rest: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for word in words {
        bytes.extend_from_slice(word.as_bytes());
        bytes.push(SEPARATOR);
    }
    bytes.extend_from_slice(rest);
    bytes
}

/// The next word.
fn take<'b>(bytes: &mut &'b [u8]) -> Option<&'b str> {
    let end = bytes.iter().position(|byte| *byte == SEPARATOR)?;
    let word = std::str::from_utf8(&bytes[..end]).ok()?;
    *bytes = &bytes[end + 1..];
    Some(word)
}

fn number<T: std::str::FromStr>(bytes: &mut &[u8]) -> Option<T> {
    take(bytes)?.parse().ok()
}

impl HandoverRequest {
    pub fn bytes(&self) -> Vec<u8> {
        match self {
            HandoverRequest::Serves(pid) => join(&["serves", &pid.to_string()], b""),
            HandoverRequest::Report => join(&["report"], b""),
            HandoverRequest::Traffic => join(&["traffic"], b""),
            HandoverRequest::Switches(Switches { state, timeout_factor, client_pause, pauses_reads }) => {
                let numbers = [
                    u64::from(*state as u8),
                    u64::from(*timeout_factor),
                    client_pause.as_millis() as u64,
                    u64::from(*pauses_reads),
                ];
                let [state, factor, pause, reads] = numbers.map(|number| number.to_string());
                // The third number is reserved: the other process finds the following ones by their positions.
                join(&["switches", &state, &factor, "0", &pause, &reads], b"")
            }
            HandoverRequest::PauseWrites(PauseCall { id, place, scope, limit }, step) => {
                let numbers =
                    [*id, limit.as_millis() as u64, u64::from(place.token.0), u64::from(*scope == PauseScope::All)];
                let [id, limit, token, is_all] = numbers.map(|number| number.to_string());
                let words = ["pause-writes", &id, step.name(), &limit, &place.datacenter, &place.rack, &token, &is_all];
                join(&words, &scope.bytes().unwrap_or_default())
            }
            HandoverRequest::Users => join(&["users"], b""),
            HandoverRequest::Leave => join(&["leave"], b""),
        }
    }

    pub fn parse(mut bytes: &[u8]) -> Option<HandoverRequest> {
        let bytes = &mut bytes;
        Some(match take(bytes)? {
            "serves" => HandoverRequest::Serves(number(bytes)?),
            "report" => HandoverRequest::Report,
            "traffic" => HandoverRequest::Traffic,
            "switches" => HandoverRequest::Switches(Switches {
                state: NodeState::from_number(number(bytes)?),
                timeout_factor: number(bytes)?,
                client_pause: {
                    // The third number is reserved.
                    number::<u8>(bytes)?;
                    Duration::from_millis(number(bytes)?)
                },
                pauses_reads: number::<u8>(bytes)? == 1,
            }),
            "pause-writes" => {
                let (id, step, limit) =
                    (number(bytes)?, PauseStep::parse(take(bytes)?)?, Duration::from_millis(number(bytes)?));
                let (datacenter, rack) = (take(bytes)?.to_owned(), take(bytes)?.to_owned());
                let place = Place { datacenter, rack, token: Token(number(bytes)?) };
                let is_all = number::<u8>(bytes)? == 1;
                let scope = if is_all { PauseScope::default() } else { PauseScope::parse(bytes)? };
                HandoverRequest::PauseWrites(PauseCall { id, place, scope, limit }, step)
            }
            "users" => HandoverRequest::Users,
            "leave" => HandoverRequest::Leave,
            _ => return None,
        })
    }
}

impl PredecessorReport {
    pub fn bytes(&self) -> Vec<u8> {
        let flag = |is: bool| if is { "1" } else { "0" };
        let flags = [self.serves, self.is_parent, self.leaves_file].map(flag);
        join(&[&[self.clients.to_string().as_str()], &flags[..]].concat(), &self.hints)
    }

    pub fn parse(mut bytes: &[u8]) -> Option<PredecessorReport> {
        let bytes = &mut bytes;
        Some(PredecessorReport {
            clients: number(bytes)?,
            serves: number::<u8>(bytes)? == 1,
            is_parent: number::<u8>(bytes)? == 1,
            leaves_file: number::<u8>(bytes)? == 1,
            hints: bytes.to_vec(),
        })
    }
}

/// Writes a message behind its length.
pub fn send(mut to: impl Write, message: &[u8]) -> io::Result<()> {
    let length = u32::try_from(message.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    to.write_all(&[&length.to_le_bytes(), message].concat())
}

pub fn receive(mut from: impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let (length, mut message) = (u32::from_le_bytes(length), Vec::new());
    from.take(length.into()).read_to_end(&mut message)?;
    if message.len() < length as usize { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(message) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_arrive_as_they_were_sent() {
        let place = Place { datacenter: "d c".to_owned(), rack: "r".to_owned(), token: Token(7) };
        let pause = |scope| {
            HandoverRequest::PauseWrites(
                PauseCall { id: u64::MAX, place: place.clone(), scope, limit: Duration::from_millis(300) },
                PauseStep::Learn,
            )
        };
        let switches = Switches {
            state: NodeState::WritesOnly,
            timeout_factor: 3,
            client_pause: Duration::from_secs(5),
            pauses_reads: false,
        };
        let words = ["switches", &(NodeState::WritesOnly as u8).to_string(), "3", "0", "5000", "0"];
        assert_eq!(HandoverRequest::Switches(switches).bytes(), join(&words, b""), "each number keeps its position");
        let questions = [
            HandoverRequest::Serves(77),
            HandoverRequest::Report,
            HandoverRequest::Traffic,
            HandoverRequest::Switches(switches),
            pause(PauseScope::All),
            pause(PauseScope::Clients),
            pause(PauseScope::of(vec![Token(0), Token(256)])),
            HandoverRequest::Users,
            HandoverRequest::Leave,
        ];
        let mut sent = Vec::new();
        questions.iter().for_each(|question| send(&mut sent, &question.bytes()).expect("written"));
        let mut received = sent.as_slice();
        for question in &questions {
            assert_eq!(HandoverRequest::parse(&receive(&mut received).expect("whole")).as_ref(), Some(question));
        }
        assert!(receive(received).is_err() && receive(&sent[..6]).is_err());
        let report =
            PredecessorReport { clients: 3, serves: true, is_parent: false, leaves_file: false, hints: vec![0, 1, 0] };
        assert_eq!(PredecessorReport::parse(&report.bytes()), Some(report));
        for unknown in [&b""[..], b"later\0", b"serves\0x\0", b"switches\x001\0", b"\xff\0"] {
            assert_eq!((HandoverRequest::parse(unknown), PredecessorReport::parse(unknown)), (None, None));
        }
    }
}
