//! The clients that CLIENT LIST and CLIENT KILL select.
//! Owns: the options of both commands. Knows nothing of: where the clients are connected.

use super::acl::Users;
use super::head::canonical;
use crate::request::{Request, RequestArguments};

/// The properties by which a client is selected.
#[derive(Clone, Copy, Debug)]
pub struct ClientProperties<'a> {
    pub id: u64,
    pub is_subscribed: bool,
    pub user: &'a str,
    pub address: &'a str,
    pub local_address: &'a str,
}

/// The conditions that a client must meet. A condition that is `None` always holds.
#[derive(Clone, Debug, Default)]
pub struct Selection<'a> {
    ids: Option<RequestArguments<'a>>,
    id: Option<u64>,
    kind: Option<ClientType>,
    user: Option<&'a [u8]>,
    address: Option<&'a [u8]>,
    local_address: Option<&'a [u8]>,
    skipped: Option<u64>,
    /// The old form of CLIENT KILL, an address without options. Its reply is `+OK` or an error instead of a number.
    pub is_one_address: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClientType {
    Normal,
    Subscribed,
    /// Masters and replicas. They never connect to a node.
    Replication,
}

const SYNTAX: &str = "ERR syntax error";

impl<'a> Selection<'a> {
    /// Selects one client.
    pub fn one(id: u64) -> Selection<'a> {
        Selection { id: Some(id), ..Selection::default() }
    }

    pub(crate) fn of_list(request: &Request<'a>) -> Result<Selection<'a>, String> {
        let mut rest = request.arguments();
        let (option, value) = (rest.nth(2), rest.clone().next());
        let (Some(option), Some(value)) = (option, value) else {
            return if option.is_none() { Ok(Selection::default()) } else { Err(SYNTAX.into()) };
        };
        if option.eq_ignore_ascii_case(b"id") {
            return match rest.clone().all(|id| canonical(id).is_some()) {
                true => Ok(Selection { ids: Some(rest), ..Selection::default() }),
                false => Err("ERR Invalid client ID".into()),
            };
        }
        if !option.eq_ignore_ascii_case(b"type") || request.args != 4 {
            return Err(SYNTAX.into());
        }
        Ok(Selection { kind: Some(kind(value)?), ..Selection::default() })
    }

    /// `own` is the client that asks. It is skipped by default.
    pub(crate) fn of_kill(request: &Request<'a>, own: u64, users: &Users) -> Result<Selection<'a>, String> {
        let mut arguments = request.arguments().skip(2);
        if request.args == 3 {
            return Ok(Selection { address: arguments.next(), is_one_address: true, ..Selection::default() });
        }
        let mut selection = Selection { skipped: Some(own), ..Selection::default() };
        while let Some(option) = arguments.next() {
            let value = arguments.next().ok_or(SYNTAX)?;
            let is = |word: &str| option.eq_ignore_ascii_case(word.as_bytes());
            if is("id") {
                let id = canonical(value).and_then(|id| u64::try_from(id).ok()).filter(|id| *id > 0);
                selection.id = Some(id.ok_or("ERR client-id should be greater than 0")?);
            } else if is("type") {
                selection.kind = Some(kind(value)?);
            } else if is("addr") {
                selection.address = Some(value);
            } else if is("laddr") {
                selection.local_address = Some(value);
            } else if is("user") {
                if users.get(value).is_none() {
                    return Err(format!("ERR No such user '{}'", shown(value)));
                }
                selection.user = Some(value);
            } else if is("skipme") {
                match value.to_ascii_lowercase().as_slice() {
                    b"yes" => selection.skipped = Some(own),
                    b"no" => selection.skipped = None,
                    _ => return Err(SYNTAX.into()),
                }
            } else {
                return Err(SYNTAX.into());
            }
        }
        Ok(selection)
    }

    pub fn wants(&self, client: &ClientProperties<'_>) -> bool {
        let is_kind = match self.kind {
            None => true,
            Some(ClientType::Normal) => !client.is_subscribed,
            Some(ClientType::Subscribed) => client.is_subscribed,
            Some(ClientType::Replication) => false,
        };
        is_kind
            && self.id.is_none_or(|id| id == client.id)
            && self.skipped != Some(client.id)
            && self.user.is_none_or(|user| user == client.user.as_bytes())
            && self.address.is_none_or(|address| address == client.address.as_bytes())
            && self.local_address.is_none_or(|address| address == client.local_address.as_bytes())
            && self.ids.as_ref().is_none_or(|ids| ids.clone().any(|id| canonical(id) == Some(client.id as i64)))
    }
}

fn kind(value: &[u8]) -> Result<ClientType, String> {
    match value.to_ascii_lowercase().as_slice() {
        b"normal" => Ok(ClientType::Normal),
        b"pubsub" => Ok(ClientType::Subscribed),
        b"master" | b"replica" | b"slave" => Ok(ClientType::Replication),
        _ => Err(format!("ERR Unknown client type '{}'", shown(value))),
    }
}

/// Formats text from a client for an error.
fn shown(value: &[u8]) -> String {
    String::from_utf8_lossy(value).replace(['\r', '\n'], " ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::{Decoded, Limits};
    use crate::resp::decode::Decoder;

    /// Checks which of three clients are selected. The second one asks.
    #[track_caller]
    fn check(line: &str, wanted: Result<&[u64], &str>) {
        let (bytes, mut decoder) = (format!("{line}\r\n"), Decoder::default());
        let Decoded::Request { request, .. } = decoder.decode(bytes.as_bytes(), &Limits::default()) else {
            panic!("{line}")
        };
        let selection = match request.command.name {
            "client kill" => Selection::of_kill(&request, 8, &Users::default()),
            _ => Selection::of_list(&request),
        };
        let clients = [(7, false, "a:1"), (8, true, "b:1"), (9, false, "b:2")];
        let found = selection.map(|selection| {
            let wants = |&(id, is_subscribed, address): &(u64, bool, &str)| {
                selection.wants(&ClientProperties {
                    id,
                    is_subscribed,
                    user: "default",
                    address,
                    local_address: "here:1",
                })
            };
            clients.iter().filter(|client| wants(client)).map(|client| client.0).collect::<Vec<u64>>()
        });
        assert_eq!(found, wanted.map(<[u64]>::to_vec).map_err(str::to_owned), "{line}");
    }

    #[test]
    fn lists() {
        check("client list", Ok(&[7, 8, 9]));
        check("client list type normal", Ok(&[7, 9]));
        check("client list type pubsub", Ok(&[8]));
        check("client list type replica", Ok(&[]));
        check("client list id 9 1 7", Ok(&[7, 9]));
        check("client list id", Err(SYNTAX));
        check("client list id x", Err("ERR Invalid client ID"));
        check("client list type x", Err("ERR Unknown client type 'x'"));
        check("client list foo bar", Err(SYNTAX));
    }

    #[test]
    fn client_kill_selects_clients() {
        check("client kill b:2", Ok(&[9]));
        check("client kill b:1", Ok(&[8]));
        check("client kill skipme yes", Ok(&[7, 9]));
        check("client kill skipme no", Ok(&[7, 8, 9]));
        check("client kill id 8", Ok(&[]));
        check("client kill id 8 skipme no", Ok(&[8]));
        check("client kill type normal addr b:2", Ok(&[9]));
        check("client kill addr b:2 id 7", Ok(&[]));
        check("client kill laddr here:1", Ok(&[7, 9]));
        check("client kill laddr here:2 user default", Ok(&[]));
        check("client kill user x", Err("ERR No such user 'x'"));
        check("client kill id 0", Err("ERR client-id should be greater than 0"));
        check("client kill id 1 id", Err(SYNTAX));
        check("client kill foo bar", Err(SYNTAX));
        check("client kill skipme maybe", Err(SYNTAX));
    }
}
