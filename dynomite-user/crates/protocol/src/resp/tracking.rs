//! Client-side caching as one client sees it: the options of CLIENT TRACKING with the errors of Redis, and the messages.

use super::encode::{self, Version};
use super::head::canonical;
use crate::Request;

/// The channel of invalidations in RESP2.
pub const CHANNEL: &[u8] = b"__redis__:invalidate";
const SYNTAX: &str = "ERR syntax error";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tracking {
    /// The client that gets the invalidations instead.
    pub redirect: Option<u64>,
    /// The client hears of every key with one of the prefixes, whether it has read it or not.
    pub is_broadcast: bool,
    prefixes: Vec<Vec<u8>>,
    is_opt_in: bool,
    is_opt_out: bool,
    pub is_no_loop: bool,
    /// CLIENT CACHING applies to the next request or transaction.
    pub is_excepted: bool,
}

impl Tracking {
    /// Returns the state after CLIENT TRACKING, or the error. `exists` says whether a client has this id.
    pub(super) fn change(
        before: Option<&Tracking>,
        request: &Request<'_>,
        exists: &dyn Fn(u64) -> bool,
    ) -> Result<Option<Tracking>, String> {
        let (mut new, mut words) = (Tracking::default(), request.arguments().skip(3).peekable());
        while let Some(option) = words.next() {
            match (&option.to_ascii_lowercase()[..], words.peek().is_some()) {
                (b"redirect", true) if new.redirect.is_some() => {
                    return Err("ERR A client can only redirect to a single other client".into());
                }
                (b"redirect", true) => {
                    let id = words.next().and_then(canonical).ok_or("ERR value is not an integer or out of range")?;
                    let id = u64::try_from(id).ok().filter(|id| exists(*id));
                    new.redirect = Some(id.ok_or("ERR The client ID you want redirect to does not exist")?);
                }
                (b"prefix", true) => new.prefixes.extend(words.next().map(<[u8]>::to_vec)),
                (b"bcast", _) => new.is_broadcast = true,
                (b"optin", _) => new.is_opt_in = true,
                (b"optout", _) => new.is_opt_out = true,
                (b"noloop", _) => new.is_no_loop = true,
                _ => return Err(SYNTAX.into()),
            }
        }
        match &request.argument(2).unwrap_or_default().to_ascii_lowercase()[..] {
            b"on" => new.follow(before).map(Some),
            b"off" => Ok(None),
            _ => Err(SYNTAX.into()),
        }
    }

    /// Checks these options against each other and against the earlier ones, whose prefixes stay.
    fn follow(mut self, before: Option<&Tracking>) -> Result<Tracking, String> {
        let was = |test: &dyn Fn(&Tracking) -> bool| before.is_some_and(test);
        let switch = |mode: &str| {
            format!(
                "ERR You can't switch {mode} before disabling tracking for this client, and then re-enabling it with a \
                 different mode."
            )
        };
        if !self.is_broadcast && !self.prefixes.is_empty() {
            return Err("ERR PREFIX option requires BCAST mode to be enabled".into());
        } else if was(&|before| before.is_broadcast != self.is_broadcast) {
            return Err(switch("BCAST mode on/off"));
        } else if self.is_broadcast && (self.is_opt_in || self.is_opt_out) {
            return Err("ERR OPTIN and OPTOUT are not compatible with BCAST".into());
        } else if self.is_opt_in && self.is_opt_out {
            return Err("ERR You can't specify both OPTIN mode and OPTOUT mode".into());
        } else if was(&|before| self.is_opt_in && before.is_opt_out || self.is_opt_out && before.is_opt_in) {
            return Err(switch("OPTIN/OPTOUT mode"));
        }
        let earlier = before.map_or(&[][..], |before| &before.prefixes);
        let shown = |prefix: &[u8]| String::from_utf8_lossy(prefix).replace(['\r', '\n'], " ");
        for (at, prefix) in self.prefixes.iter().enumerate() {
            let overlaps = |other: &&Vec<u8>| other.starts_with(prefix) || prefix.starts_with(other);
            let existing = earlier.iter().find(overlaps).map(|other| ("an existing", other));
            let provided = || self.prefixes[at + 1..].iter().find(overlaps).map(|other| ("another provided", other));
            if let Some((kind, other)) = existing.or_else(provided) {
                return Err(format!(
                    "ERR Prefix '{}' overlaps with {kind} prefix '{}'. Prefixes for a single client must not overlap.",
                    shown(prefix),
                    shown(other)
                ));
            }
        }
        if self.is_broadcast && self.prefixes.is_empty() {
            self.prefixes.push(Vec::new());
        }
        self.prefixes.extend_from_slice(earlier);
        self.prefixes.sort_unstable();
        self.prefixes.dedup();
        Ok(self)
    }

    /// Handles CLIENT CACHING.
    pub(super) fn except(tracking: Option<&mut Tracking>, word: &[u8]) -> Result<(), &'static str> {
        let tracking = tracking.ok_or(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        )?;
        match &word.to_ascii_lowercase()[..] {
            b"yes" if !tracking.is_opt_in => {
                Err("ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.")
            }
            b"no" if !tracking.is_opt_out => {
                Err("ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.")
            }
            b"yes" | b"no" => {
                tracking.is_excepted = true;
                Ok(())
            }
            _ => Err(SYNTAX),
        }
    }

    /// Returns true if the client may cache the reply to its next read.
    pub fn caches_next(&self) -> bool {
        self.is_opt_in == self.is_excepted
    }

    /// Returns true if a client in broadcast mode hears of this key.
    pub fn has_prefix_of(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Returns the reply to CLIENT GETREDIR.
    pub(super) fn redirect_number(tracking: Option<&Tracking>) -> i64 {
        tracking.map_or(-1, |tracking| tracking.redirect.unwrap_or_default() as i64)
    }

    /// Writes the reply to CLIENT TRACKINGINFO.
    pub(super) fn write_info(
        tracking: Option<&Tracking>,
        exists: &dyn Fn(u64) -> bool,
        version: Version,
        out: &mut Vec<u8>,
    ) {
        let off = Tracking::default();
        let own = tracking.unwrap_or(&off);
        let flags = [
            (true, if tracking.is_some() { "on" } else { "off" }),
            (own.is_broadcast, "bcast"),
            (own.is_opt_in, "optin"),
            (own.is_opt_in && own.is_excepted, "caching-yes"),
            (own.is_opt_out, "optout"),
            (own.is_opt_out && own.is_excepted, "caching-no"),
            (own.is_no_loop, "noloop"),
            (own.redirect.is_some_and(|id| !exists(id)), "broken_redirect"),
        ];
        let flags: Vec<&str> = flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect();
        encode::map_head(3, version, out);
        encode::bulk(b"flags", out);
        encode::set_head(flags.len(), version, out);
        flags.iter().for_each(|flag| encode::bulk(flag.as_bytes(), out));
        encode::bulk(b"redirect", out);
        encode::integer(Tracking::redirect_number(tracking), out);
        encode::bulk(b"prefixes", out);
        encode::command(&own.prefixes, out);
    }
}

/// Returns the message that invalidates these keys. `None` stands for all keys.
pub fn invalidation(keys: Option<&[&[u8]]>, version: Version) -> Vec<u8> {
    let (mut out, words): (_, &[&[u8]]) =
        (Vec::new(), if version == Version::Resp3 { &[b"invalidate"] } else { &[b"message", CHANNEL] });
    encode::push_head(words.len() + 1, version, &mut out);
    words.iter().for_each(|word| encode::bulk(word, &mut out));
    match keys {
        Some(keys) => encode::command(keys, &mut out),
        None => encode::null(version, &mut out),
    }
    out
}

/// Returns the message which says that the receiver of a client's invalidations has disconnected.
pub fn broken_redirect(id: u64) -> Vec<u8> {
    let mut out = Vec::new();
    encode::push_head(2, Version::Resp3, &mut out);
    encode::bulk(b"tracking-redir-broken", &mut out);
    encode::integer(id as i64, &mut out);
    out
}
