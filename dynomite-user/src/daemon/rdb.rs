//! Gets the RDB file of a datastore, as a replica of that datastore would.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use dynomite_protocol::resp::encode;
use dynomite_protocol::resp::info_fields::value_of;
use dynomite_replication::Duplex;

use crate::config::Config;

/// A datastore sends a line end each second while it prepares or loads a file.
pub const TIMEOUT: Duration = Duration::from_secs(60);
const MARK_BYTES: usize = 40;
const LINE_BYTES_MAX: u64 = 4096;

pub type Connection = BufReader<Box<dyn Duplex>>;

/// Logs in, and writes the file. Returns the name and the version of the datastore.
pub fn fetch(config: &Config, mut connection: Connection, file: &mut impl Write) -> anyhow::Result<String> {
    if let Some(passwords) = config.passwords() {
        let login = ["AUTH"].into_iter().chain(config.datastore_user.as_deref()).chain([passwords.current.as_str()]);
        ask(&mut connection, &login.collect::<Vec<_>>())?;
    }
    let length: u64 = ask(&mut connection, &["INFO", "server"])?.parse()?;
    let mut info = String::new();
    (&mut connection).take(length + 2).read_to_string(&mut info)?;
    let version = |name: &str| Some(format!("{name} {}", value_of(&info, &format!("{name}_version"))?));
    ask(&mut connection, &["REPLCONF", "capa", "eof"])?;
    // Valkey assumes an old replica otherwise, and fails at a value that the old format lacks.
    if let Some(version) = value_of(&info, "valkey_version") {
        send(&mut connection, &["REPLCONF", "version", &version])?;
        line(&mut connection)?;
    }
    // With this the datastore keeps no writes for us meanwhile. Redis before 6.2 refuses it, and keeps them.
    send(&mut connection, &["REPLCONF", "rdb-only", "1"])?;
    line(&mut connection)?;
    ask(&mut connection, &["PSYNC", "?", "-1"])?;
    receive(&mut connection, file)?;
    Ok(version("valkey").or_else(|| version("redis")).unwrap_or_default())
}

fn send(connection: &mut Connection, words: &[&str]) -> io::Result<()> {
    let mut frame = Vec::new();
    encode::command(words, &mut frame);
    connection.get_mut().write_all(&frame)?;
    connection.get_mut().flush()
}

/// Returns the first line of the reply without its type.
fn ask(connection: &mut Connection, words: &[&str]) -> anyhow::Result<String> {
    send(connection, words)?;
    match line(connection)?.split_at_checked(1) {
        Some(("-", error)) => bail!("the datastore refuses {}: {error}", words[0]),
        reply => Ok(reply.unwrap_or_default().1.to_owned()),
    }
}

/// Returns the next line that is not empty.
pub fn line(from: &mut impl BufRead) -> io::Result<String> {
    let mut line = String::new();
    while line.trim().is_empty() {
        line.clear();
        if from.take(LINE_BYTES_MAX).read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(line.trim_end().to_owned())
}

/// Copies the file. Its head has its length, or a mark that follows its last byte.
fn receive(from: &mut impl BufRead, to: &mut impl Write) -> anyhow::Result<()> {
    const CUT: &str = "the connection has ended before the file";
    let head = line(from)?;
    let Some(mark) = head.strip_prefix("$EOF:").filter(|mark| mark.len() == MARK_BYTES) else {
        let length = head.strip_prefix('$').and_then(|length| length.parse().ok());
        let length: u64 = length.with_context(|| format!("the datastore sends no file: {head}"))?;
        ensure!(io::copy(&mut from.take(length), to)? == length, CUT);
        return Ok(());
    };
    let (mut held, mut piece) = (Vec::new(), vec![0; 256 << 10]);
    while !held.ends_with(mark.as_bytes()) {
        let count = from.read(&mut piece).context(CUT)?;
        ensure!(count > 0, CUT);
        held.extend_from_slice(&piece[..count]);
        let certain = held.len().saturating_sub(MARK_BYTES);
        to.write_all(&held[..certain])?;
        held.drain(..certain);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_ends_at_its_length_or_its_mark() {
        let (mark, content) = ("m".repeat(39) + "!", "REDIS".repeat(30));
        for sent in [format!("\n\n$150\r\n{content}"), format!("\n$EOF:{mark}\r\n{content}{mark}")] {
            for cut in 0..sent.len() {
                let (first, second) = sent.as_bytes().split_at(cut);
                let mut file = Vec::new();
                assert!(receive(&mut &*first, &mut file).is_err(), "{cut}");
                file.clear();
                receive(&mut first.chain(second), &mut file).unwrap();
                assert_eq!(file, content.as_bytes());
            }
        }
    }
}
