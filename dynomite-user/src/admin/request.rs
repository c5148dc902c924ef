//! A request, as the handlers see it.
//! Owns: where parameters may stand: in the query, or in the body as JSON or as a form. Knows nothing of: connections, paths.

use std::collections::BTreeMap;

use hyper::Method;
use hyper::header::HeaderMap;
use hyper::http::request::Parts;
use serde_json::Value;

#[derive(Debug, Default)]
pub struct HttpRequest {
    pub method: Method,
    /// Without a query.
    pub path: String,
    pub headers: HeaderMap,
    pub parameters: BTreeMap<String, String>,
    /// The reply must have no name of a key.
    pub hides_key_names: bool,
}

impl HttpRequest {
    /// The error says what is malformed.
    pub fn new(head: Parts, body: &[u8]) -> Result<HttpRequest, String> {
        let mut headers = head.headers;
        if headers.get_all("host").iter().count() > 1 || headers.get_all("origin").iter().count() > 1 {
            return Err("a request has one Host and one Origin".to_owned());
        }
        // The name in the URL counts, as it does for the program that wrote it there.
        if let Some(authority) = head.uri.authority() {
            let host = authority.as_str().parse().map_err(|_| "the URL has no valid host".to_owned())?;
            headers.insert("host", host);
        }
        let mut parameters = form(head.uri.query().unwrap_or_default());
        let text = std::str::from_utf8(body).map_err(|_| "the body is not text".to_owned())?;
        match text.trim_start().starts_with('{') {
            true => parameters.extend(json(text)?),
            false => parameters.extend(form(text.trim_end())),
        }
        Ok(HttpRequest {
            method: head.method,
            path: head.uri.path().to_owned(),
            headers,
            parameters,
            hides_key_names: false,
        })
    }

    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters.get(name).map(String::as_str)
    }

    /// `name`: in small letters.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| str::from_utf8(value.as_bytes()).ok())
    }
}

/// `name=value&name=value`, percent-encoded. A name without a value is empty.
fn form(text: &str) -> BTreeMap<String, String> {
    let pairs = text.split('&').filter(|pair| !pair.is_empty());
    pairs
        .map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            (decoded(name), decoded(value))
        })
        .collect()
}

pub fn decoded(text: &str) -> String {
    let bytes = text.as_bytes();
    let (mut decoded, mut at) = (Vec::with_capacity(bytes.len()), 0);
    while let Some(byte) = bytes.get(at) {
        let hex =
            text.get(at + 1..at + 3).filter(|hex| *byte == b'%' && hex.bytes().all(|digit| digit.is_ascii_hexdigit()));
        let code = hex.and_then(|hex| u8::from_str_radix(hex, 16).ok());
        decoded.push(match (code, byte) {
            (Some(code), _) => code,
            (None, b'+') => b' ',
            (None, byte) => *byte,
        });
        at += if code.is_some() { 3 } else { 1 };
    }
    String::from_utf8_lossy(&decoded).into_owned()
}

/// An object of texts, numbers and flags.
fn json(text: &str) -> Result<BTreeMap<String, String>, String> {
    let object: BTreeMap<String, Value> =
        serde_json::from_str(text).map_err(|error| format!("the body is not valid JSON: {error}"))?;
    let pairs = object.into_iter().map(|(name, value)| match value {
        Value::String(text) => Ok((name, text)),
        Value::Number(_) | Value::Bool(_) => Ok((name, value.to_string())),
        _ => Err(format!("'{name}' must be a text, a number or a flag")),
    });
    pairs.collect()
}

/// Encodes a text for the query of a URL.
pub fn encoded(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~:/".contains(&byte);
    let encode = |byte: u8| if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") };
    text.bytes().map(encode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(query: &str, body: &str, parameters: Result<&[(&str, &str)], &str>) {
        let request = hyper::Request::builder().uri(format!("/v1/state{query}")).body(()).expect("a request");
        let request = HttpRequest::new(request.into_parts().0, body.as_bytes());
        let found = request.as_ref().map(|request| {
            request.parameters.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect::<Vec<_>>()
        });
        assert_eq!(found.as_deref().map_err(|why| why.as_str()), parameters, "{query} {body}");
    }

    #[test]
    fn parameters_stand_in_the_query_or_in_the_body() {
        check("?state=standby", "", Ok(&[("state", "standby")]));
        check("", "state=standby", Ok(&[("state", "standby")]));
        check(
            "",
            r#"{"state": "standby", "factor": 3, "force": true}"#,
            Ok(&[("factor", "3"), ("force", "true"), ("state", "standby")]),
        );
        check("?key=a%26b%C3%A9%+c&x&&", "", Ok(&[("key", "a&bé% c"), ("x", "")]));
        check("", "{\"a\": []}", Err("'a' must be a text, a number or a flag"));
        check("", "{\"a\"", Err("the body is not valid JSON: EOF while parsing an object at line 1 column 4"));
        for text in ["a b", "é%&=+", "node1:8101"] {
            assert_eq!(decoded(&encoded(text)), text);
        }
    }
}
