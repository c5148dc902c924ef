//! Decodes requests of clients. An invalid request is answered here, with the same error as from memcached.
//! Owns: the position in an incomplete request. Knows nothing of: where requests go.
//! Next on the walk: the coordinator. `rewrite` converts requests that cannot be forwarded unchanged.
//!
//! Requests are forwarded over shared connections. So a datastore must read exactly the bytes of the frame and send
//! exactly one reply. A request that could violate this, such as one with a bad number before a data block, is answered
//! here.

use super::commands::{self, Form, MemcacheCommand};
use super::line::{Words, signed, unsigned, word_len};
use super::tokens::{KeyWord, LineTokens};
use super::{KEY_BYTES_MAX, binary};
use crate::Protocol;
use crate::commands::Routing;
use crate::request::{Decoded, Limits, Request};

const ERROR: &[u8] = b"ERROR\r\n";
const BAD_LINE: &[u8] = b"CLIENT_ERROR bad command line format\r\n";
const BAD_CHUNK: &[u8] = b"CLIENT_ERROR bad data chunk\r\n";
const BAD_DELTA: &[u8] = b"CLIENT_ERROR invalid numeric delta argument\r\n";
const BAD_EXPTIME: &[u8] = b"CLIENT_ERROR invalid exptime argument\r\n";
const BAD_DELETE: &[u8] = b"CLIENT_ERROR bad command line format.  Usage: delete <key> [noreply]\r\n";
const BAD_KEY: &[u8] = b"CLIENT_ERROR error decoding key\r\n";
const DUPLICATE: &[u8] = b"CLIENT_ERROR duplicate flag\r\n";
const INVALID_FLAG: &[u8] = b"CLIENT_ERROR invalid flag\r\n";
const INVALID_OR_DUPLICATE: &[u8] = b"CLIENT_ERROR invalid or duplicate flag\r\n";
const MANY_FLAGS: &[u8] = b"CLIENT_ERROR options flags too long\r\n";
const LINE_END_IN_KEY: &[u8] = b"CLIENT_ERROR me is not served for a key that contains a line end\r\n";
const LONG_LINE: &[u8] = b"CLIENT_ERROR line too long\r\n";
const LARGE: &[u8] = b"SERVER_ERROR object too large for cache\r\n";
const SHUTDOWN: &[u8] = b"ERROR: shutdown not enabled\r\n";
const NO_VALUES: &[u8] = b"END\r\n";

/// With more flags than this, memcached answers `ms` without reading its data.
const STORE_FLAGS_MAX: usize = 16;
/// Limit of memcached for a data block. It answers with an error without reading the data.
const DATA_BYTES_MAX: u64 = i32::MAX as u64 - 2;
/// memcached closes the connection after a longer line, unless it is a list of keys for `get` or `gets`.
const LINE_BYTES_MAX: usize = 2048;
const DATA_END: &[u8] = b"\r\n";

/// Decodes requests at the start of an inbox. Each byte of an incomplete line is read only once.
#[derive(Debug)]
pub struct Decoder {
    state: DecoderState,
    /// The first byte was checked: this is not the binary protocol.
    is_text: bool,
    /// The key of the last request, if it was base64.
    key: [u8; KEY_BYTES_MAX],
}

#[derive(Clone, Copy, Debug)]
enum DecoderState {
    /// At the start of a request. The first `searched` bytes contain no line end.
    Line { searched: usize },
    /// The line is complete and valid. `whole` is the length of the request with its data.
    Data { whole: usize },
    /// The remaining data of a refused request is dropped as it arrives.
    Drop { left: usize, answer: Option<&'static [u8]> },
}

/// Result of parsing a line.
enum ParsedLine {
    Request {
        row: &'static MemcacheCommand,
        key: KeyWord,
        quiet: bool,
        verbatim: bool,
        data: Option<u64>,
    },
    /// Answered with an error, or not at all if it was quiet. `data` bytes follow and are dropped.
    Refused {
        answer: Option<&'static [u8]>,
        data: Option<u64>,
    },
    /// A command of memcached that is not supported, with the reason.
    NotServed(&'static str),
    /// An HTTP request. A web page may have made a browser send it, so the connection is closed.
    Http,
}

impl Default for Decoder {
    fn default() -> Decoder {
        Decoder { state: DecoderState::Line { searched: 0 }, is_text: false, key: [0; KEY_BYTES_MAX] }
    }
}

impl Decoder {
    /// Decodes a complete request that a node has accepted before.
    pub fn request_of<'a>(&'a mut self, frame: &'a [u8]) -> Option<Request<'a>> {
        match self.decode(frame, &Limits { request_bytes_max: usize::MAX, ..Limits::default() }) {
            Decoded::Request { request, .. } => Some(request),
            _ => None,
        }
    }

    pub fn decode<'a>(&'a mut self, inbox: &'a [u8], limits: &Limits) -> Decoded<'a> {
        if !self.is_text && !inbox.is_empty() {
            if inbox[0] == binary::REQUEST {
                return binary::refuse(inbox);
            }
            self.is_text = true;
        }
        match self.state {
            DecoderState::Line { searched: 0 } => {
                if let Some(decoded) = single_get(inbox, limits) {
                    return decoded;
                }
            }
            DecoderState::Line { .. } => {}
            DecoderState::Data { whole } if inbox.len() < whole => return Decoded::Incomplete { need: whole },
            DecoderState::Data { .. } => self.state = DecoderState::Line { searched: 0 },
            DecoderState::Drop { left, answer } => return self.drop_data(inbox.len(), left, answer),
        }
        let end = match self.line_end(inbox, limits) {
            Ok(end) => end,
            Err(decoded) => return decoded,
        };
        let crlf = end > 0 && inbox[end - 1] == b'\r';
        let line = &inbox[..if crlf { end - 1 } else { end }];
        let head = end + 1;
        let mut args = 0;
        let mut is_spaced = false;
        // memcached stops reading at a zero byte, C Dynomite at a carriage return. They would see other keys than this
        // decoder.
        let parsed = LineTokens::of(line).map_or(refuse(BAD_LINE, false), |words| {
            is_spaced = words.has_extra_blanks;
            parse(&words, &mut self.key, &mut args)
        });
        if args > limits.arguments_max {
            return refused(head, Some(LONG_LINE));
        }
        match parsed {
            ParsedLine::Http => Decoded::Broken { error: Vec::new() },
            ParsedLine::NotServed(why) => {
                Decoded::Refused { consumed: head, error: format!("CLIENT_ERROR {why}\r\n").into_bytes() }
            }
            ParsedLine::Refused { answer, data: None } => refused(head, answer),
            ParsedLine::Refused { answer, data: Some(data) } => self.drop_data(inbox.len(), whole(head, data), answer),
            ParsedLine::Request { row, key, quiet, verbatim, data } => {
                let consumed = match data {
                    None => head,
                    Some(data) => {
                        let whole = whole(head, data);
                        if whole > limits.request_bytes_max {
                            let answer = (!quiet || row.form == Form::MetaStore).then_some(LARGE);
                            return self.drop_data(inbox.len(), whole, answer);
                        }
                        if inbox.len() < whole {
                            self.state = DecoderState::Data { whole };
                            return Decoded::Incomplete { need: whole };
                        }
                        if &inbox[whole - DATA_END.len()..whole] != DATA_END {
                            return refused(whole, (!quiet || row.form == Form::MetaStore).then_some(BAD_CHUNK));
                        }
                        whole
                    }
                };
                let start = if line[0] == b' ' { line.iter().position(|&byte| byte != b' ').unwrap_or(0) } else { 0 };
                Decoded::Request {
                    consumed,
                    request: Request {
                        frame: &inbox[start..consumed],
                        verbatim: verbatim && crlf && !quiet && !is_spaced,
                        command: &row.command,
                        args,
                        key: match key {
                            KeyWord::None => None,
                            KeyWord::At(from, to) => Some(&inbox[from..to]),
                            KeyWord::Decoded(len) => Some(&self.key[..len]),
                        },
                        quiet,
                        protocol: Protocol::Memcache,
                    },
                }
            }
        }
    }

    /// Returns the position of the line's `\n`.
    fn line_end(&mut self, inbox: &[u8], limits: &Limits) -> Result<usize, Decoded<'static>> {
        let DecoderState::Line { searched } = self.state else { unreachable!("other states were left before") };
        let unsearched = inbox.get(searched..).unwrap_or_default();
        let found = memchr::memchr(b'\n', unsearched).map(|at| searched + at);
        let known = found.unwrap_or(inbox.len());
        if known >= limits.line_bytes_max.min(LINE_BYTES_MAX) && known >= line_bytes_max(inbox, limits) {
            return Err(Decoded::Broken { error: LONG_LINE.to_vec() });
        }
        self.state = DecoderState::Line { searched: if found.is_some() { 0 } else { known } };
        found.ok_or(Decoded::Incomplete { need: inbox.len() + 1 })
    }

    /// Drops the available part of `left` bytes, and answers when all have arrived.
    fn drop_data(&mut self, here: usize, left: usize, answer: Option<&'static [u8]>) -> Decoded<'static> {
        if left <= here {
            self.state = DecoderState::Line { searched: 0 };
            return refused(left, answer);
        }
        self.state = DecoderState::Drop { left: left - here, answer };
        if here == 0 { Decoded::Incomplete { need: 1 } } else { Decoded::Skip { consumed: here } }
    }
}

/// Passes each request of frames that a node has accepted to `act`, up to the first invalid one.
pub fn each(mut frames: &[u8], mut act: impl FnMut(&Request<'_>)) {
    let limits = Limits { request_bytes_max: usize::MAX, arguments_max: u32::MAX, line_bytes_max: usize::MAX };
    let mut decoder = Decoder::default();
    while let Decoded::Request { consumed, request } = decoder.decode(frames, &limits) {
        act(&request);
        frames = &frames[consumed..];
    }
}

fn refused(consumed: usize, answer: Option<&'static [u8]>) -> Decoded<'static> {
    match answer {
        Some(error) => Decoded::Refused { consumed, error: error.to_vec() },
        None => Decoded::Skip { consumed },
    }
}

/// Returns true if this error was caused by a limit.
pub fn is_of_a_limit(error: &[u8]) -> bool {
    error == LONG_LINE || error == LARGE
}

fn whole(head: usize, data: u64) -> usize {
    usize::try_from(data).unwrap_or(usize::MAX).saturating_add(head + DATA_END.len())
}

/// Only lists of keys may be long.
fn line_bytes_max(inbox: &[u8], limits: &Limits) -> usize {
    match Words::of_line(inbox).next() {
        Some(b"get" | b"gets") => limits.request_bytes_max,
        _ => limits.line_bytes_max.min(LINE_BYTES_MAX),
    }
}

/// Fast path for the most common request: `get`, one blank, one key, CR LF.
fn single_get<'a>(inbox: &'a [u8], limits: &Limits) -> Option<Decoded<'a>> {
    const HEAD: &[u8] = b"get ";
    let rest = inbox.strip_prefix(HEAD)?;
    let len = word_len(rest);
    if len == 0 || len > KEY_BYTES_MAX || !rest[len..].starts_with(b"\r\n") {
        return None;
    }
    let consumed = HEAD.len() + len + 2;
    if consumed > limits.request_bytes_max {
        return None;
    }
    Some(Decoded::Request {
        consumed,
        request: Request {
            frame: &inbox[..consumed],
            verbatim: true,
            command: &commands::ROWS[commands::GET as usize].command,
            args: 2,
            key: Some(&rest[..len]),
            quiet: false,
            protocol: Protocol::Memcache,
        },
    })
}

fn parse(words: &LineTokens<'_>, scratch: &mut [u8; KEY_BYTES_MAX], args: &mut u32) -> ParsedLine {
    let Some(row) = words.get(0).and_then(commands::find) else {
        return if words.last.starts_with(b"HTTP/") { ParsedLine::Http } else { refuse(ERROR, false) };
    };
    let count = words.count - 1;
    *args = words.count;
    match row.command.routing {
        // The error of a memcached that was started without `-A`.
        Routing::Refused(_) if row.command.verb.0 == commands::SHUTDOWN => return refuse(SHUTDOWN, false),
        Routing::Refused(_) if row.form.may_be_quiet() && words.last == b"noreply" => return refuse(ERROR, true),
        Routing::Refused(why) => return ParsedLine::NotServed(why),
        _ => {}
    }
    if count < row.words.0 || count > row.words.1 {
        return refuse(ERROR, false);
    }
    // A key may have the name `noreply`, too.
    let quiet = row.form.may_be_quiet() && words.last == b"noreply" && (row.form != Form::Delete || count > 1);
    let request = |key, verbatim, data| ParsedLine::Request { row, key, quiet, verbatim, data };
    match row.form {
        Form::Open => request(KeyWord::None, true, None),
        Form::Bare => request(KeyWord::None, count == 0, None),
        Form::Setting => match words.get(1).and_then(plain_unsigned) {
            None => refuse(BAD_LINE, quiet),
            Some((_, plain)) => request(KeyWord::None, plain && count == 1, None),
        },
        Form::Flush => match words.get(1).filter(|_| count > u32::from(quiet)).map_or(Some(true), plain_signed) {
            None => refuse(BAD_EXPTIME, quiet),
            Some(plain) => request(KeyWord::None, plain && count < 2, None),
        },
        Form::Get if words.longest > KEY_BYTES_MAX => refuse(BAD_LINE, false),
        Form::Get => request(words.key(1), true, None),
        Form::GetAndTouch => match words.get(1).and_then(plain_signed) {
            None => refuse(BAD_EXPTIME, false),
            Some(_) if count == 1 => refuse(NO_VALUES, false),
            Some(_) if words.longest > KEY_BYTES_MAX => refuse(BAD_LINE, false),
            Some(plain) => request(words.key(2), plain, None),
        },
        _ if !words.has_key() => match row.form {
            Form::Delete if !is_plain_delete(words) => refuse(BAD_DELETE, quiet),
            _ => refuse(BAD_LINE, quiet),
        },
        Form::Arithmetic => match words.get(2).and_then(plain_unsigned) {
            None => refuse(BAD_DELTA, quiet),
            Some((_, plain)) => request(words.key(1), plain && count == 2, None),
        },
        Form::Touch => match words.get(2).and_then(plain_time) {
            None => refuse(BAD_EXPTIME, quiet),
            Some(plain) => request(words.key(1), plain && count == 2, None),
        },
        Form::Delete if is_plain_delete(words) => request(words.key(1), count == 1, None),
        Form::Delete => refuse(BAD_DELETE, quiet),
        Form::Store | Form::Cas => match store(words, row.form) {
            None => refuse(BAD_LINE, quiet),
            Some((plain, data)) => request(words.key(1), plain && count == row.words.0, Some(data)),
        },
        Form::Meta => meta(words, row, scratch),
        Form::MetaStore => meta_store(words, row, scratch),
        Form::MetaDebug if words.get(2) == Some(b"b") => match words.key_in_base64(scratch) {
            // memcached may put the decoded key into its reply.
            Some(KeyWord::Decoded(len)) if scratch[..len].contains(&b'\n') => refuse(LINE_END_IN_KEY, false),
            Some(key) => request(key, true, None),
            None => refuse(BAD_LINE, false),
        },
        Form::MetaDebug => request(words.key(1), true, None),
    }
}

fn refuse(answer: &'static [u8], quiet: bool) -> ParsedLine {
    ParsedLine::Refused { answer: (!quiet).then_some(answer), data: None }
}

/// `delete <key>`, possibly with `noreply` and the time argument of old clients.
fn is_plain_delete(words: &LineTokens<'_>) -> bool {
    match (words.get(2), words.get(3)) {
        (None, _) | (Some(b"0" | b"noreply"), None) => true,
        (Some(second), Some(third)) => second == b"0" && third == b"noreply",
        _ => false,
    }
}

/// Returns true for a number without a sign and without leading zeros. C Dynomite refuses a sign. memcached 1.6.40
/// refuses `+` and more than 11 digits in a length, and then takes the data for a command.
fn is_plain(number: &[u8]) -> bool {
    matches!(number, [b'0'] | [b'1'..=b'9', ..])
}

/// Parses a number. Also returns whether its spelling is canonical.
fn plain_unsigned(word: &[u8]) -> Option<(u64, bool)> {
    unsigned(word).map(|number| (number, is_plain(word)))
}

/// Checks a time. Returns whether its spelling is canonical, or `None` if it is invalid.
fn plain_time(word: &[u8]) -> Option<bool> {
    signed(word).map(|_| is_plain(word))
}

/// The same for commands that no C node gets. Their times may be negative.
fn plain_signed(word: &[u8]) -> Option<bool> {
    signed(word).map(|number| is_plain(&word[usize::from(number < 0)..]))
}

/// Parses `<key> <flags> <exptime> <bytes> [<cas unique>]`. Returns whether all spellings are canonical, and the number
/// of bytes.
fn store(words: &LineTokens<'_>, form: Form) -> Option<(bool, u64)> {
    let (flags, flags_plain) = plain_unsigned(words.get(2)?)?;
    let time_plain = plain_time(words.get(3)?)?;
    let (data, data_plain) = plain_unsigned(words.get(4)?)?;
    let cas_plain = if form == Form::Cas { plain_unsigned(words.get(5)?)?.1 } else { true };
    if data > DATA_BYTES_MAX {
        return None;
    }
    let flags_plain = flags_plain && u32::try_from(flags).is_ok();
    Some((flags_plain && time_plain && data_plain && cas_plain, data))
}

/// The flags of a meta command that matter for routing.
#[derive(Default)]
struct RoutingFlags {
    count: usize,
    quiet: usize,
    base64: bool,
    /// Asks for a value that differs between replicas.
    own: bool,
    /// Changes the item.
    write: bool,
    /// Compares the item's cas unique.
    compares: bool,
    /// One of them does not begin with a letter.
    is_malformed: bool,
}

fn flags<'a>(words: impl Iterator<Item = &'a [u8]>) -> RoutingFlags {
    let mut flags = RoutingFlags::default();
    for word in words {
        flags.count += 1;
        match word[0] {
            b'q' => flags.quiet += 1,
            b'b' => flags.base64 = true,
            b'C' => flags.compares = true,
            b'c' | b'h' | b'l' | b't' => flags.own = true,
            b'E' | b'N' | b'R' | b'T' => flags.write = true,
            first => flags.is_malformed |= !first.is_ascii_alphabetic(),
        }
    }
    flags
}

fn meta(words: &LineTokens<'_>, row: &'static MemcacheCommand, scratch: &mut [u8; KEY_BYTES_MAX]) -> ParsedLine {
    let flags = flags(words.from(2));
    let is_get = row.command.verb.0 == commands::MG;
    // `md` and `ma` have a single error text for all mistakes.
    let refuse = |mistake| refuse(if is_get { mistake } else { INVALID_OR_DUPLICATE }, false);
    if flags.quiet > 1 {
        return refuse(DUPLICATE);
    }
    let Some(key) = (if flags.base64 { words.key_in_base64(scratch) } else { Some(words.key(1)) }) else {
        return refuse(BAD_KEY);
    };
    let row = match row.command.verb.0 {
        commands::MG if flags.write => &commands::ROWS[usize::from(commands::MG_WRITE)],
        commands::MG if flags.own => &commands::ROWS[usize::from(commands::MG_OWN)],
        commands::MD if flags.compares => &commands::ROWS[usize::from(commands::MD_CAS)],
        commands::MA if flags.compares => &commands::ROWS[usize::from(commands::MA_CAS)],
        _ => row,
    };
    ParsedLine::Request { row, key, quiet: flags.quiet == 1, verbatim: true, data: None }
}

fn meta_store(words: &LineTokens<'_>, row: &'static MemcacheCommand, scratch: &mut [u8; KEY_BYTES_MAX]) -> ParsedLine {
    let data = words.get(2).and_then(plain_unsigned).filter(|&(data, _)| data <= DATA_BYTES_MAX);
    let Some((data, verbatim)) = data else { return refuse(BAD_LINE, false) };
    let flags = flags(words.from(3));
    if flags.count > STORE_FLAGS_MAX {
        return refuse(MANY_FLAGS, false);
    }
    let refuse = |answer| ParsedLine::Refused { answer: Some(answer), data: Some(data) };
    // memcached 1.6.40 answers this without reading the data.
    if flags.is_malformed {
        return refuse(INVALID_FLAG);
    }
    if flags.quiet > 1 {
        return refuse(DUPLICATE);
    }
    let Some(key) = (if flags.base64 { words.key_in_base64(scratch) } else { Some(words.key(1)) }) else {
        return refuse(BAD_KEY);
    };
    let row = if flags.compares { &commands::ROWS[usize::from(commands::MS_CAS)] } else { row };
    ParsedLine::Request { row, key, quiet: flags.quiet == 1, verbatim, data: Some(data) }
}

#[cfg(test)]
mod tests;
