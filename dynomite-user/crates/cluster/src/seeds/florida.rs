//! `florida_provider`: a small HTTP server beside the node, or another node's stats port, knows the members.
//! Owns: the variables of the environment, and the request that follows from them.

use std::time::Duration;

use dynomite_base::{HostPort, http};

use super::list::{self, SeedList};
use super::{SeedReply, Variable};

const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, PartialEq, Eq)]
pub struct Florida {
    server: HostPort,
    request: Vec<u8>,
}

impl Florida {
    pub fn of(variable: Variable<'_>) -> Result<Florida, String> {
        let host = variable("DYNOMITE_FLORIDA_IP").unwrap_or_else(|| "127.0.0.1".to_owned());
        let port = variable("DYNOMITE_FLORIDA_PORT").unwrap_or_else(|| "8080".to_owned());
        let port = port.trim().parse().ok().filter(|port| *port != 0);
        let server = HostPort { host, port: port.ok_or("DYNOMITE_FLORIDA_PORT is not a port")? };
        let request = request(variable("DYNOMITE_FLORIDA_REQUEST").as_deref().unwrap_or(SEEDS_PATH), &server);
        Ok(Florida { server, request })
    }

    pub async fn ask(&self) -> Result<SeedReply, String> {
        let HostPort { host, port } = &self.server;
        let exchange =
            async { http::send_raw(http::connect(host, *port).await?, &self.request, list::BYTES_MAX).await?.good() };
        let body = http::within(TIMEOUT, exchange).await;
        let list = body.and_then(|body| list::parse(&body)).map_err(|why| format!("{}: {why}", self.server))?;
        match list {
            SeedList { seeds, refused } if seeds.is_empty() && refused.is_empty() => {
                Err(format!("{}: the list is empty", self.server))
            }
            list => Ok(SeedReply::complete(list)),
        }
    }
}

/// C Dynomite sends the variable's text as it is; the server that comes with it takes the same variable for a path. Shells
/// remove line ends from the end of a variable, and without an empty line there the server would wait for more.
fn request(text: &str, server: &HostPort) -> Vec<u8> {
    let text = match text.starts_with('/') {
        true => get(text.trim(), &server.to_string()),
        false => text.to_owned(),
    };
    let end = match text.as_str() {
        text if text.ends_with("\n\n") || text.ends_with("\n\r\n") => "",
        text if text.ends_with('\n') => "\r\n",
        _ => "\r\n\r\n",
    };
    (text + end).into_bytes()
}

fn get(path: &str, host: &str) -> String {
    format!("GET {path} HTTP/1.0\r\nHost: {host}\r\nUser-Agent: dynomite/{}\r\n\r\n", dynomite_base::VERSION)
}

/// The path that C Dynomite's florida_provider asks for by default.
pub const SEEDS_PATH: &str = "/REST/v1/admin/get_seeds";

#[cfg(test)]
mod tests {
    use super::*;

    fn florida(variables: &[(&str, &str)]) -> Result<Florida, String> {
        Florida::of(&|name| variables.iter().find(|(known, _)| *known == name).map(|(_, text)| (*text).to_owned()))
    }

    #[test]
    fn environment_variables_select_the_server() {
        let plain = florida(&[]).expect("defaults");
        assert_eq!(plain.server.to_string(), "127.0.0.1:8080");
        assert!(plain.request.starts_with(b"GET /REST/v1/admin/get_seeds HTTP/1.0\r\nHost: 127.0.0.1:8080\r\n"));
        let other = florida(&[("DYNOMITE_FLORIDA_IP", "10.0.0.9"), ("DYNOMITE_FLORIDA_PORT", "80")]).expect("valid");
        assert_eq!(other.server.to_string(), "10.0.0.9:80");
        for port in ["", "0", "65536", "http"] {
            let wanted = Err("DYNOMITE_FLORIDA_PORT is not a port".to_owned());
            assert_eq!(florida(&[("DYNOMITE_FLORIDA_PORT", port)]), wanted, "{port}");
        }
    }

    #[test]
    fn a_request_is_sent_as_it_is_and_ends_with_an_empty_line() {
        let check = |text: &str, wanted: &str| {
            let florida = florida(&[("DYNOMITE_FLORIDA_REQUEST", text)]).expect("valid");
            assert_eq!(String::from_utf8_lossy(&florida.request), wanted, "{text:?}");
        };
        check("GET /x HTTP/1.0\nHost: a\n\n", "GET /x HTTP/1.0\nHost: a\n\n");
        check("GET /x HTTP/1.0\r\n\r\n", "GET /x HTTP/1.0\r\n\r\n");
        check("GET /x HTTP/1.0\nHost: a\n", "GET /x HTTP/1.0\nHost: a\n\r\n");
        check("GET /x HTTP/1.0", "GET /x HTTP/1.0\r\n\r\n");
        check("/x", &get("/x", "127.0.0.1:8080"));
    }
}
