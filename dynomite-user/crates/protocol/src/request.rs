//! A request as ranges of the received bytes.
//! Owns: nothing. Knows nothing of: where it comes from and where it goes.

use super::commands::{Command, Keys};
use super::resp::head::canonical;
use super::{Protocol, keys};
use crate::syntax::arguments::Arguments;
use crate::syntax::line::Words;

/// Limits on the size of a request. A request beyond them is answered with the protocol's own error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of one request. The default allows Redis' largest value (512 MB) plus its framing.
    pub request_bytes_max: usize,
    /// Arguments of one request. The default is the former limit of Redis.
    pub arguments_max: u32,
    /// Bytes of a line that is a request by itself (inline RESP, memcached's command lines). Redis allows 64 KB.
    pub line_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { request_bytes_max: (512 << 20) + (1 << 20), arguments_max: 1 << 20, line_bytes_max: 64 << 10 }
    }
}

impl Limits {
    /// For a client that has not sent its password yet: enough for AUTH and HELLO, too little to exhaust memory.
    pub const UNAUTHENTICATED: Limits =
        Limits { request_bytes_max: 16 << 10, arguments_max: 16, line_bytes_max: 4 << 10 };
}

/// One complete request. It borrows from the inbox in which it was found.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The complete request. In RESP it is always an array of bulk strings in canonical form, even if the client wrote
    /// an inline command.
    pub frame: &'a [u8],
    /// `frame` can be forwarded unchanged. If not (memcached `noreply`, `q` and unusual spellings), the protocol's
    /// `rewrite` writes the form to send, which has exactly one reply.
    pub verbatim: bool,
    /// The row of the command table. `frame` contains the name as the client wrote it.
    pub command: &'static Command,
    /// Number of arguments, including the command's name(s).
    pub args: u32,
    /// The first key; `None` for keyless commands, and where the datastore will find no key either and answer with an
    /// error or run a script without keys: then any datastore may say so, ours for instance.
    /// Bytes of `frame`, or of the decoder (a memcached key sent in base64).
    pub key: Option<&'a [u8]>,
    /// The client may not expect a reply (only memcached `noreply` and the meta commands' `q`; with `q` some replies
    /// are still sent).
    pub quiet: bool,
    pub protocol: Protocol,
}

impl<'a> Request<'a> {
    /// Returns the arguments in order, starting with the command's name(s).
    pub fn arguments(&self) -> RequestArguments<'a> {
        match self.protocol {
            Protocol::Resp => RequestArguments::Resp(Arguments::of(self.frame)),
            Protocol::Memcache => RequestArguments::Memcache(Words::of(self.frame)),
        }
    }

    pub fn argument(&self, index: usize) -> Option<&'a [u8]> {
        self.arguments().nth(index)
    }

    /// Returns every key, including destinations, in the order of the arguments.
    pub fn keys(&self) -> KeysOf<'a> {
        match self.command.keys {
            Keys::None | Keys::At(_) => KeysOf::One(self.key),
            keys => keys::walk(keys, self.args as usize, self.arguments()).map_or(KeysOf::One(None), KeysOf::Many),
        }
    }

    /// Returns true if a script is followed by a number of keys, and by so many arguments. A datastore refuses any other script
    /// before it compiles it.
    pub fn has_valid_key_count(&self) -> bool {
        let count = self.argument(2).and_then(canonical).and_then(|count| u64::try_from(count).ok());
        count.is_some_and(|count| count + 3 <= u64::from(self.args))
    }

    /// Returns true if the request names more than one key, even if they are equal.
    pub fn has_many_keys(&self) -> bool {
        match self.command.keys {
            Keys::None | Keys::At(_) => false,
            Keys::Range { first, but_last, step } => {
                self.args as usize > usize::from(first) + usize::from(step) + usize::from(but_last)
            }
            _ => self.keys().nth(1).is_some(),
        }
    }
}

/// Result of decoding the start of an inbox.
#[derive(Debug)]
pub enum Decoded<'a> {
    /// A complete request. Advance the inbox by `consumed`. That can differ from the length of `frame`: inline commands
    /// are rewritten, and blank lines before a request count.
    Request { consumed: usize, request: Request<'a> },
    /// Incomplete. Call again when the inbox holds at least `need` bytes (more than it holds now).
    Incomplete { need: usize },
    /// A complete but invalid request. Answer with `error`, in order, and continue after it. `error` is a complete
    /// reply in the client's protocol. It is empty if the client expects no reply.
    Refused { consumed: usize, error: Vec<u8> },
    /// The position of the next request is unknown. Answer with `error`, in order (it may be empty), then close the
    /// connection.
    Broken { error: Vec<u8> },
    /// Blank input without a reply (an empty inline line). Advance and continue.
    Skip { consumed: usize },
}

/// See [`Request::arguments`].
#[derive(Clone, Debug)]
pub enum RequestArguments<'a> {
    Resp(Arguments<'a>),
    Memcache(Words<'a>),
}

impl<'a> Iterator for RequestArguments<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        match self {
            RequestArguments::Resp(arguments) => arguments.next(),
            RequestArguments::Memcache(words) => words.next(),
        }
    }
}

/// See [`Request::keys`].
#[derive(Clone, Debug)]
pub enum KeysOf<'a> {
    One(Option<&'a [u8]>),
    Many(keys::KeyIter<RequestArguments<'a>>),
}

impl<'a> Iterator for KeysOf<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        match self {
            KeysOf::One(key) => key.take(),
            KeysOf::Many(walk) => walk.next(),
        }
    }
}
