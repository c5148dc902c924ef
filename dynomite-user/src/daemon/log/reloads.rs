//! Gives the datastore a checkpoint, as a master gives its replica an RDB file. A replica keeps its expired keys, and the
//! commands of its master see them, so the node can extend those before the datastore becomes a master again.
//!
//! The port serves one transfer, to the client that knows the secret which the datastore has just been told.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Weak;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use dynomite_log::checkpoint::{FAR, Revival};
use dynomite_protocol::resp::encode;
use dynomite_protocol::resp::info_fields::{keyspace, value_of};
use dynomite_protocol::{Database, Databases};
use dynomite_replication::Conversation;

use crate::daemon::rdb;
use crate::random_text::random_hex;

/// The start of `masterauth` shows a later process that a node has made the datastore a replica.
const SECRET_START: &str = "dyn_o_mite:reload:";
/// The datastore must dial within this time, and a client must have logged in within the shorter one.
const DIAL_TIME: Duration = Duration::from_secs(5);
const LOGIN_TIME: Duration = Duration::from_secs(2);
const LOOK_PERIOD: Duration = Duration::from_millis(5);
/// One script revives so many keys.
const REVIVALS_MAX: usize = 500;
/// A key has three arguments: its deadline, and 1 and a field or 0 and nothing. Redis hides the deadline of an expired field even
/// from a master. That deadline is the given one if it is neither less nor greater, and another past one does no harm.
const REVIVE: &str = "local now = redis.call('TIME')[1] * 1000 + 1000
local function of_field(name, key, field, ...)
  local words = {name, key, ...}
  for _, word in ipairs({'FIELDS', '1', field}) do words[#words + 1] = word end
  return redis.pcall(unpack(words))[1]
end
for at, key in ipairs(KEYS) do
  local text, field = ARGV[3 * at - 1], ARGV[3 * at + 1]
  local deadline = tonumber(text)
  if ARGV[3 * at] == '0' then
    if redis.call('PEXPIRETIME', key) == deadline then redis.call('PEXPIREAT', key, ARGV[1]) end
  else
    local found = of_field('HPEXPIRETIME', key, field)
    local function is_not(order) return of_field('HPEXPIREAT', key, field, text, order) == 0 end
    if found == deadline or found == -2 and deadline <= now and is_not('GT') and is_not('LT') then
      of_field('HPEXPIREAT', key, field, ARGV[1])
    end
  end
end";

pub struct Reload {
    secret: String,
    /// The settings that the reload changes, with their values before it.
    settings: Vec<(&'static str, String)>,
    /// The datastore has keys of the clients.
    has_keys: bool,
    link: Option<BufReader<TcpStream>>,
    /// The bytes of the commands that have followed the file.
    offset: usize,
}

/// A stream that cannot be read after a time.
struct Until<'a> {
    stream: &'a TcpStream,
    end: Instant,
}

impl Read for Until<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // A timeout of zero is an error.
        self.stream.set_read_timeout(Some(self.end.saturating_duration_since(Instant::now())))?;
        self.stream.read(buffer)
    }
}

/// Returns the length and the CRC-32 of a file.
pub fn checksum(path: &Path) -> io::Result<(u64, u32)> {
    let (mut file, mut crc32, mut length) =
        (BufReader::with_capacity(1 << 20, File::open(path)?), crc32fast::Hasher::new(), 0);
    while let count @ 1.. = file.fill_buf()?.len() {
        crc32.update(file.buffer());
        file.consume(count);
        length += count as u64;
    }
    Ok((length, crc32.finalize()))
}

/// Returns `None` for a setting that the datastore lacks.
fn setting(datastore: &mut Conversation, name: &str) -> io::Result<Option<String>> {
    Ok(datastore.ask(&["CONFIG", "GET", name])?.split_once('\n').map(|(_, value)| value.to_owned()))
}

/// Makes the datastore a master if a reload has left it a replica. The next connection of the log sees which keys it has.
pub fn end_abandoned(datastore: &mut Conversation) -> io::Result<()> {
    if value_of(&datastore.ask(&["INFO", "replication"])?, "role").is_some_and(|role| role == "slave")
        && setting(datastore, "masterauth")?.is_some_and(|secret| secret.starts_with(SECRET_START))
    {
        tracing::info!("an unfinished reload has left the datastore a replica, so it becomes a master again");
        datastore.ask(&["REPLICAOF", "NO", "ONE"])?;
        datastore.ask(&["CONFIG", "SET", "masterauth", ""])?;
    }
    Ok(())
}

/// Reads the words of a replica's command, none of which has a line end.
fn read_command(link: &mut impl BufRead) -> io::Result<Vec<String>> {
    let head = rdb::line(link)?;
    let count = head.strip_prefix('*').and_then(|count| count.parse().ok()).filter(|count| *count <= 32);
    let count: usize = count.ok_or(io::ErrorKind::InvalidData)?;
    (0..count).map(|_| rdb::line(link).and_then(|_| rdb::line(link))).collect()
}

impl Reload {
    pub fn prepare(datastore: &mut Conversation, databases: Databases) -> anyhow::Result<Reload> {
        let mut settings = Vec::new();
        for name in ["masterauth", "tls-replication", "repl-diskless-load"] {
            settings.extend(setting(datastore, name)?.map(|value| (name, value)));
        }
        let info = datastore.ask(&["INFO", "keyspace"])?;
        let has_keys = keyspace(&info).any(|(number, keys)| keys > 0 && databases.of_datastore(number).is_some());
        Ok(Reload {
            secret: format!("{SECRET_START}{}", random_hex::<20>()?),
            settings,
            has_keys,
            link: None,
            offset: 0,
        })
    }

    /// Returns when the datastore has the keys of the file.
    pub fn load(
        &mut self,
        datastore: &mut Conversation,
        listener: &TcpListener,
        path: &Path,
        is_wanted: &Weak<()>,
    ) -> anyhow::Result<()> {
        for (name, before) in &self.settings {
            let value = match (*name, before.as_str()) {
                ("masterauth", _) => &self.secret,
                ("tls-replication", "yes") => "no",
                // The datastore then needs no disk of its own. It holds its old keys meanwhile, which are only those of the node.
                ("repl-diskless-load", "disabled" | "on-empty-db") if !self.has_keys => "swapdb",
                _ => continue,
            };
            datastore
                .ask(&["CONFIG", "SET", name, value])
                .with_context(|| format!("the datastore refuses to set {name}"))?;
        }
        let address = listener.local_addr()?;
        datastore.ask(&["REPLICAOF", &address.ip().to_string(), &address.port().to_string()])?;
        let mut link =
            self.accept(listener)?.with_context(|| format!("the datastore does not connect to {address}"))?;
        let (file, stream) = (File::open(path)?, link.get_mut());
        stream.set_read_timeout(Some(rdb::TIMEOUT))?;
        stream.set_write_timeout(Some(rdb::TIMEOUT))?;
        stream.write_all(
            format!("+FULLRESYNC {} 0\r\n${}\r\n", random_hex::<20>()?, file.metadata()?.len()).as_bytes(),
        )?;
        const REFUSED: &str = "the datastore has not loaded the file, and its own log says why";
        while io::copy(&mut (&file).take(4 << 20), stream).context(REFUSED)? > 0 {
            if is_wanted.strong_count() == 0 {
                bail!("the node has closed its log");
            }
        }
        self.link = Some(link);
        self.await_datastore().context(REFUSED)
    }

    /// Returns the connection of the datastore when that has asked for the file.
    fn accept(&self, listener: &TcpListener) -> io::Result<Option<BufReader<TcpStream>>> {
        let began = Instant::now();
        listener.set_nonblocking(true)?;
        while began.elapsed() < DIAL_TIME {
            match listener.accept().and_then(|(stream, _)| self.greet(stream)) {
                Ok(link) => return Ok(Some(link)),
                Err(_) => std::thread::sleep(LOOK_PERIOD),
            }
        }
        Ok(None)
    }

    /// Answers the first commands of a replica. Any other client gets one attempt at the secret.
    fn greet(&self, stream: TcpStream) -> io::Result<BufReader<TcpStream>> {
        stream.set_nodelay(true)?;
        let mut link = BufReader::new(Until { stream: &stream, end: Instant::now() + LOGIN_TIME });
        let mut has_logged_in = false;
        for _ in 0..16 {
            let words = read_command(&mut link)?;
            let reply = match words.first().map(|name| name.to_ascii_uppercase()).as_deref() {
                Some("PING") => "+PONG\r\n",
                Some("AUTH") if words.last() == Some(&self.secret) => "+OK\r\n",
                Some("REPLCONF") if has_logged_in => "+OK\r\n",
                Some("PSYNC") if has_logged_in => return Ok(BufReader::new(stream)),
                _ => break,
            };
            has_logged_in |= words[0].eq_ignore_ascii_case("AUTH");
            (&stream).write_all(reply.as_bytes())?;
        }
        Err(io::ErrorKind::PermissionDenied.into())
    }

    /// A link that fails is dropped, which `await_datastore` reports.
    fn send(&mut self, commands: &[u8]) {
        self.offset += commands.len();
        self.link.take_if(|link| link.get_mut().write_all(commands).is_err());
    }

    pub fn keep_alive(&mut self) {
        self.send(b"*1\r\n$4\r\nPING\r\n");
    }

    pub fn revive(&mut self, revivals: &[Revival], databases: Databases) {
        let database_of = |revival: &Revival| Database::of_name(&revival.key).0;
        let runs = revivals.chunk_by(|one, next| database_of(one) == database_of(next));
        for some in
            runs.flat_map(|run| run.chunks(REVIVALS_MAX)).filter(|some| databases.contains(database_of(&some[0])))
        {
            let mut commands = databases.select(database_of(&some[0]));
            encode::array_head(4 + 4 * some.len(), &mut commands);
            let mut push = |word: &[u8]| encode::bulk(word, &mut commands);
            ["EVAL", REVIVE, &some.len().to_string()].iter().for_each(|word| push(word.as_bytes()));
            some.iter().for_each(|revival| push(Database::of_name(&revival.key).1));
            push(FAR.to_string().as_bytes());
            for Revival { field, deadline, .. } in some {
                push(deadline.to_string().as_bytes());
                push(if field.is_some() { b"1" } else { b"0" });
                push(field.as_deref().unwrap_or_default());
            }
            self.send(&commands);
        }
    }

    /// Returns when the datastore has executed all that it has got.
    pub fn await_datastore(&mut self) -> io::Result<()> {
        let sent = self.offset;
        self.send(b"*3\r\n$8\r\nREPLCONF\r\n$6\r\nGETACK\r\n$1\r\n*\r\n");
        let link = self.link.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        loop {
            if let [_, _, offset, ..] = &read_command(link)?[..]
                && offset.parse().is_ok_and(|offset: usize| offset >= sent)
            {
                return Ok(());
            }
        }
    }

    /// Makes the datastore a master with its own settings.
    pub fn end(self, datastore: &mut Conversation) -> io::Result<()> {
        datastore.ask(&["REPLICAOF", "NO", "ONE"])?;
        for (name, before) in &self.settings {
            let before = if before.starts_with(SECRET_START) { "" } else { before };
            if setting(datastore, name)?.as_deref() != Some(before) {
                datastore.ask(&["CONFIG", "SET", name, before])?;
            }
        }
        Ok(())
    }
}
