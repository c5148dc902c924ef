//! A memcached 1.6.38 in memory, with the commands that the log and the clients of `cache` send. Any other one is a panic.
//!
//! Its times are those of the world, because memcached's clock does not follow changes of the host's.

use std::collections::BTreeMap;
use std::str::FromStr;

use dynomite_log::memcached::POSITIONS;

use crate::datastore::TRACED;

pub const TOO_LARGE: &str = "SERVER_ERROR object too large for cache";
pub const NO_MEMORY: &str = "SERVER_ERROR out of memory storing object";
pub const NO_FLUSH: &str = "CLIENT_ERROR flush_all not allowed";
pub const ITEM_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    pub data: Vec<u8>,
    pub flags: u32,
    pub token: u64,
    /// The first second in which it is gone.
    ends: Option<u64>,
}

#[derive(Default)]
pub struct Memcached {
    items: BTreeMap<String, Item>,
    /// Its seconds begin so many milliseconds before those of the world.
    phase: u64,
    second: u64,
    last_token: u64,
    flushes: u64,
    /// After `flush_all 1`, every item vanishes until this second has ended.
    wiped_in: Option<u64>,
    /// The options `-F` and `-I`.
    pub forbids_flush: bool,
    pub item_bytes_max: usize,
    /// It has no room for any item, and can evict none.
    pub is_full: bool,
    /// Another program keeps the crawler busy.
    pub is_crawling: bool,
    /// An eviction, a flush or the lack of room has taken the item of the markers, and nobody has stored it again.
    pub has_dropped_positions: bool,
}

/// The words of a meta command behind its key and its length.
#[derive(Clone, Copy)]
struct Flags<'a>(&'a [&'a str]);

impl<'a> Flags<'a> {
    fn among(words: &'a [&'a str], known: &str) -> Flags<'a> {
        assert!(words.iter().all(|word| known.contains(&word[..1])), "the model lacks a flag of {words:?}");
        Flags(words)
    }

    fn get<T: FromStr>(self, name: char) -> Option<T> {
        self.0.iter().find_map(|word| word.strip_prefix(name)).map(parse)
    }
}

fn parse<T: FromStr>(word: &str) -> T {
    word.parse().unwrap_or_else(|_| panic!("memcached cannot read {word}"))
}

fn line(text: &str) -> Vec<u8> {
    [text, "\r\n"].concat().into()
}

/// Returns the words of the first command, its data and its length.
fn first_command(bytes: &[u8]) -> Option<(Vec<&str>, &[u8], usize)> {
    let head = bytes.iter().position(|byte| *byte == b'\n')? + 1;
    let words: Vec<&str> = str::from_utf8(&bytes[..head]).expect("a line of text").split_ascii_whitespace().collect();
    let len = (words[0] == "ms").then(|| parse::<usize>(words[2]));
    Some((words, &bytes[head..head + len.unwrap_or(0)], head + len.map_or(0, |len| len + 2)))
}

/// Returns the length of a random number of the first commands.
pub fn random_prefix(commands: &[u8], random: &mut fastrand::Rng) -> usize {
    let next = |end: &usize| Some(end + first_command(&commands[*end..])?.2);
    let ends: Vec<usize> = std::iter::successors(Some(0), next).collect();
    ends[random.usize(..ends.len())]
}

impl Memcached {
    pub fn new(random: &mut fastrand::Rng) -> Memcached {
        Memcached { phase: random.u64(..1000), item_bytes_max: ITEM_BYTES_MAX, ..Memcached::default() }
    }

    pub fn restart(&mut self, random: &mut fastrand::Rng) {
        let Memcached { forbids_flush, item_bytes_max, .. } = *self;
        *self = Memcached { forbids_flush, item_bytes_max, ..Memcached::new(random) };
    }

    pub fn items(&mut self, now: u64) -> &BTreeMap<String, Item> {
        self.set_clock(now);
        &self.items
    }

    /// Returns false if the item is missing.
    pub fn evict(&mut self, key: &str) -> bool {
        let is_found = self.items.remove(key).is_some();
        self.has_dropped_positions |= is_found && key == POSITIONS;
        is_found
    }

    /// Returns the reply to `lru_crawler metadump`. Half of the processes begin it with `OK`, as 1.6.43 and later do.
    pub fn list_keys(&mut self, now: u64) -> Vec<u8> {
        let describe = |(key, item): (&String, &Item)| format!("key={} cas={} \n", key.replace(':', "%3A"), item.token);
        let start = if self.phase.is_multiple_of(2) { "OK\r\n" } else { "" };
        [start, &self.items(now).iter().map(describe).collect::<String>(), "END\r\n"].concat().into()
    }

    pub fn serve(&mut self, mut commands: &[u8], now: u64) -> Vec<u8> {
        self.set_clock(now);
        let mut replies = Vec::new();
        while let Some((words, data, len)) = first_command(commands) {
            let mut reply = self.execute(&words, data);
            if self.wiped_in == Some(self.second) {
                self.evict(POSITIONS);
                self.items.clear();
            }
            if TRACED.get().is_some_and(|key| words.contains(&key.as_str()) || words[0] == "flush_all") {
                let [data, reply] = [data, &reply].map(|bytes| bytes[..bytes.len().min(70)].escape_ascii());
                tracing::info!("{} {data} -> {reply}", words.join(" "));
            }
            replies.append(&mut reply);
            commands = &commands[len..];
        }
        replies
    }

    fn set_clock(&mut self, now: u64) {
        let second = (now + self.phase) / 1000;
        if std::mem::replace(&mut self.second, second) != second {
            self.items.retain(|_, item| item.ends.is_none_or(|ends| ends > second));
        }
    }

    fn end_after(&self, seconds: u64) -> Option<u64> {
        (seconds > 0).then_some(self.second + seconds)
    }

    fn next_token(&mut self, given: Option<u64>) -> u64 {
        self.last_token += u64::from(given.is_none());
        given.unwrap_or(self.last_token)
    }

    fn execute(&mut self, words: &[&str], data: &[u8]) -> Vec<u8> {
        match *words {
            ["mn"] => line("MN"),
            ["ms", key, _, ref flags @ ..] => line(self.store(key, data, Flags::among(flags, "FTECM"))),
            ["mg", key, ref flags @ ..] => self.fetch(key, Flags::among(flags, "bftcvuk")),
            ["md", key, ref flags @ ..] => line(self.delete(key, Flags::among(flags, "bCE"))),
            ["ma", key, ref flags @ ..] => self.increment(key, Flags::among(flags, "vMDE")),
            ["me", key] => self.items.get(key).map_or(line("EN"), |item| line(&format!("ME {key} cas={}", item.token))),
            [name @ ("get" | "gets"), key] => {
                let value = self.items.get(key).map(|Item { data, flags, token, .. }| {
                    let token = if name == "gets" { format!(" {token}") } else { String::new() };
                    [&line(&format!("VALUE {key} {flags} {}{token}", data.len())), data, &b"\r\n"[..]].concat()
                });
                [value.unwrap_or_default(), line("END")].concat()
            }
            ["touch", key, seconds] => {
                let ends = self.end_after(parse(seconds));
                line(self.items.get_mut(key).map(|item| item.ends = ends).map_or("NOT_FOUND", |()| "TOUCHED"))
            }
            // As in memcached, a later flush replaces the time of an earlier one.
            ["flush_all"] => {
                self.wiped_in = None;
                line(self.flush())
            }
            ["flush_all", "1"] => {
                let reply = self.flush();
                self.wiped_in = (!self.forbids_flush).then_some(self.second);
                line(reply)
            }
            ["version"] => line("VERSION 1.6.38"),
            ["stats"] => line(&format!(
                "STAT version 1.6.38\r\nSTAT uptime {}\r\nSTAT cmd_flush {}\r\nSTAT curr_items {}\r\nEND",
                self.second,
                self.flushes,
                self.items.len()
            )),
            ["stats", "settings"] => line(&format!(
                "STAT item_size_max {}\r\nSTAT flush_enabled {}\r\nEND",
                self.item_bytes_max,
                if self.forbids_flush { "no" } else { "yes" }
            )),
            _ => panic!("the model lacks the command {words:?}"),
        }
    }

    /// A refused flush is counted, too.
    pub fn flush(&mut self) -> &'static str {
        self.flushes += 1;
        if self.forbids_flush {
            return NO_FLUSH;
        }
        self.evict(POSITIONS);
        self.items.clear();
        "OK"
    }

    fn store(&mut self, key: &str, data: &[u8], flags: Flags<'_>) -> &'static str {
        if self.is_full || data.len() >= self.item_bytes_max {
            // `ms` removes the old item in every mode.
            self.evict(key);
            return if self.is_full { NO_MEMORY } else { TOO_LARGE };
        }
        let (token, ends) = (self.next_token(flags.get('E')), self.end_after(flags.get('T').unwrap_or(0)));
        let item = match (self.items.get(key), flags.get('M').unwrap_or('S'), flags.get::<u64>('C')) {
            (Some(_), 'E', _) | (None, 'R' | 'A', _) => return "NS",
            (None, _, Some(_)) => return "NF",
            (Some(old), _, Some(compared)) if old.token != compared => return "EX",
            (Some(old), 'A', _) if old.data.len() + data.len() >= self.item_bytes_max => return "NS",
            (Some(old), 'A', _) => Item { data: [&old.data, data].concat(), token, ..*old },
            (_, 'S' | 'E' | 'R', _) => Item { data: data.into(), flags: flags.get('F').unwrap_or(0), token, ends },
            (_, mode, _) => panic!("the model lacks the mode {mode}"),
        };
        self.items.insert(key.to_owned(), item);
        self.has_dropped_positions &= key != POSITIONS;
        "HD"
    }

    fn fetch(&self, key: &str, Flags(flags): Flags<'_>) -> Vec<u8> {
        let describe = |item: &Item| {
            let returned = flags.iter().map(|flag| match *flag {
                "f" => format!(" f{}", item.flags),
                "c" => format!(" c{}", item.token),
                "t" => format!(" t{}", item.ends.map_or(-1, |ends| (ends - self.second).cast_signed())),
                "k" => format!(" k{key}"),
                _ => String::new(),
            });
            let returned: String = returned.collect();
            match flags.contains(&"v") {
                true => [&line(&format!("VA {}{returned}", item.data.len())), &item.data, &b"\r\n"[..]].concat(),
                false => line(&format!("HD{returned}")),
            }
        };
        let miss = || if flags.contains(&"k") { line(&format!("EN k{key}")) } else { line("EN") };
        self.items.get(key).map_or_else(miss, describe)
    }

    fn delete(&mut self, key: &str, flags: Flags<'_>) -> &'static str {
        match self.items.get(key).zip(flags.get::<u64>('C')) {
            Some((item, compared)) if item.token != compared => "EX",
            _ => self.items.remove(key).map_or("NF", |_| "HD"),
        }
    }

    /// A longer number needs a new item, which does not get the token of the flag `E`.
    fn increment(&mut self, key: &str, flags: Flags<'_>) -> Vec<u8> {
        assert_eq!(flags.get('M').unwrap_or('I'), 'I', "the model only increments");
        let Some(old) = self.items.remove(key) else { return line("NF") };
        let data = (parse::<u64>(&String::from_utf8_lossy(&old.data)) + flags.get('D').unwrap_or(1)).to_string();
        let token = self.next_token(flags.get('E').filter(|_| data.len() == old.data.len()));
        self.items.insert(key.to_owned(), Item { data: data.into(), token, ..old });
        self.fetch(key, flags)
    }
}
