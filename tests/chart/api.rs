//! Plain HTTP: the probes of pods, and the Kubernetes API behind `kubectl proxy`.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::Value;

pub const PROXY_PORT: u16 = 8001;

/// Returns the body of a successful reply.
pub fn http(address: SocketAddr, method: &str, path: &str, body: &str, timeout: Duration) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    let kind = if method == "PATCH" { "merge-patch+json" } else { "json" };
    let head = format!("Host: {address}\r\nContent-Type: application/{kind}\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{method} {path} HTTP/1.0\r\n{head}\r\n\r\n{body}").as_bytes())?;
    let mut reply = String::new();
    stream.read_to_string(&mut reply)?;
    let (head, body) = reply.split_once("\r\n\r\n").context("the reply is incomplete")?;
    ensure!(head.split(' ').nth(1).is_some_and(|code| code.starts_with('2')), "{method} {path}: {body}");
    Ok(body.to_owned())
}

pub fn send(method: &str, path: &str, body: &Value) -> Result<Value> {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    Ok(serde_json::from_str(&http(([127, 0, 0, 1], PROXY_PORT).into(), method, path, &body, Duration::from_secs(60))?)?)
}

pub fn get(path: &str) -> Result<Value> {
    send("GET", path, &Value::Null)
}

pub fn list(path: &str) -> Result<Vec<Value>> {
    Ok(serde_json::from_value(get(path)?["items"].take())?)
}

/// Returns the path of a resource of the core group.
pub fn core(namespace: &str, resource: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/{resource}")
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

pub fn namespace(object: &Value) -> &str {
    text(&object["metadata"]["namespace"])
}

pub fn uid(object: &Value) -> &str {
    text(&object["metadata"]["uid"])
}

/// Decodes a value of a Secret.
pub fn decoded(value: &Value) -> Result<String> {
    Ok(String::from_utf8(BASE64_STANDARD.decode(text(value))?)?)
}
