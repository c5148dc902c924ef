//! The version and the settings of a memcached, as far as the log depends on them.

use dynomite_protocol::memcache::Words;
use dynomite_protocol::memcache::line::unsigned;

use super::item::Times;

/// `Server::of` reads the replies to these requests.
pub const SERVER_QUESTIONS: [&[u8]; 2] = [b"stats\r\n", b"stats settings\r\n"];
/// The first version whose meta commands take a cas token (`E`).
const VERSION_MIN: [u64; 3] = [1, 6, 27];
const VERSION_OF_WIDE_TIMES: [u64; 3] = [1, 6, 47];
/// The settings that must not be `no`, each with the option that turns it off.
const NEEDED: [(&str, &str); 3] = [
    ("cas_enabled", "has no cas tokens (-C)"),
    ("dump_enabled", "does not list its keys (-X)"),
    ("lru_crawler", "does not list its keys (-o no_lru_crawler)"),
];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Server {
    /// Why this memcached cannot have the log.
    pub refusal: Option<String>,
    /// This count includes the items that have expired or were flushed, until memcached frees them.
    pub items: u64,
    /// The memory of the items, and its limit.
    pub bytes: [u64; 2],
    pub evicts: bool,
    /// The second since 1970 in which the process has started.
    pub started_at: u64,
    pub(crate) uptime_secs: u64,
    pub(crate) flushes: u64,
    pub(crate) forbids_flush: bool,
    pub(crate) item_bytes_max: u64,
    pub(crate) times: Times,
}

fn stat<'a>(stats: &'a [u8], name: &str) -> Option<&'a [u8]> {
    stats.split_inclusive(|byte| *byte == b'\n').find_map(|line| {
        let mut words = Words::of(line);
        words.nth(1).filter(|found| *found == name.as_bytes()).and_then(|_| words.next())
    })
}

fn is_before(version: &[u8], other: [u64; 3]) -> bool {
    version.split(|byte| !byte.is_ascii_digit()).map_while(unsigned).lt(other)
}

impl Server {
    pub fn of(stats: &[u8], settings: &[u8]) -> Server {
        let is_off = |name| stat(settings, name) == Some(b"no");
        let number = |name| stat(stats, name).and_then(unsigned).unwrap_or(0);
        let refusal = match stat(stats, "version") {
            None => Some("the datastore refuses `stats`".to_owned()),
            Some(version) if is_before(version, VERSION_MIN) => {
                Some(format!("memcached {} is too old: the log needs 1.6.27 or later", version.escape_ascii()))
            }
            Some(_) => NEEDED.iter().find(|(name, _)| is_off(name)).map(|(_, why)| format!("memcached {why}")),
        };
        Server {
            refusal,
            items: number("curr_items"),
            bytes: ["bytes", "limit_maxbytes"].map(number),
            evicts: stat(settings, "evictions") != Some(b"off"),
            started_at: number("time").saturating_sub(number("uptime")),
            uptime_secs: number("uptime"),
            flushes: number("cmd_flush"),
            forbids_flush: is_off("flush_enabled"),
            item_bytes_max: stat(settings, "item_size_max").and_then(unsigned).unwrap_or(u64::MAX),
            times: match stat(stats, "version") {
                Some(version) if !is_before(version, VERSION_OF_WIDE_TIMES) => Times::Wide,
                _ => Times::Narrow,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_says_which_times_memcached_takes() {
        let times = |version| Server::of(format!("STAT version {version}\r\nEND\r\n").as_bytes(), b"").times;
        assert_eq!(["1.6.46", "1.6.47", "1.7.0"].map(times), [Times::Narrow, Times::Wide, Times::Wide]);
    }

    #[test]
    fn a_refusal_names_the_version_or_the_option() {
        let refusal = |version: &str, settings: &str| {
            Server::of(format!("STAT version {version}\r\nEND\r\n").as_bytes(), settings.as_bytes()).refusal
        };
        ["1.6.27", "1.6.100", "1.7.0", "1.6.38-rc1"].iter().for_each(|version| assert_eq!(refusal(version, ""), None));
        ["1.6.26", "1.6.3", "1.4.39", "x"].iter().for_each(|old| assert!(refusal(old, "").unwrap().contains(old)));
        assert!(refusal("1.6.38", "STAT cas_enabled no\r\n").unwrap().contains("-C"));
        assert!(Server::of(b"ERROR\r\n", b"ERROR\r\n").refusal.unwrap().contains("stats"));
    }
}
