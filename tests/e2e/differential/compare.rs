//! Decides whether two replies are equivalent.

use dynomite_tests::Value;

pub enum Same {
    Exactly,
    /// The same elements in any order: the order of a Redis set differs between processes.
    AnyOrder,
    /// The same types of values: their content depends on chance, time or the process.
    Shape,
    /// Integers that differ by at most this much, such as a remaining time.
    Within(i64),
    /// Queued in both, or an error in both.
    Queued,
}

/// How answers to this request are compared.
pub fn how(name: &str, words: &[Vec<u8>]) -> Same {
    let has = |option: &str| words.iter().any(|word| word.eq_ignore_ascii_case(option.as_bytes()));
    match name {
        "smembers" | "sinter" | "sunion" | "sdiff" | "keys" | "hgetall" | "hkeys" | "hvals" | "function list"
        | "command list" | "pubsub channels" => Same::AnyOrder,
        // Cursors of large collections differ, and so does the division into steps.
        "scan" | "sscan" | "hscan" | "zscan" => Same::Shape,
        "sort" | "sort store" | "sort_ro" if has("BY") => Same::Shape,
        "sort" | "sort_ro" => Same::AnyOrder,
        "spop" | "srandmember" | "hrandfield" | "zrandmember" | "randomkey" | "dump" | "lolwut" | "info" | "time"
        | "lastsave" | "role" => Same::Shape,
        // These describe how a datastore holds a value, which depends on the command that has written it.
        "object idletime" | "object encoding" | "object refcount" => Same::Shape,
        _ if name.starts_with("memory")
            || name.starts_with("latency")
            || name.starts_with("slowlog")
            || name.starts_with("module") =>
        {
            Same::Shape
        }
        _ if name.starts_with("function stats") || name.starts_with("xinfo") || name.starts_with("xpending") => {
            Same::Shape
        }
        // The reply has the time for which an entry was idle.
        "xreadgroup" | "xreadgroup block" if has("CLAIM") => Same::Shape,
        "httl" | "hexpiretime" => Same::Within(2),
        "hpttl" | "hpexpiretime" => Same::Within(2_000),
        "ttl" | "expiretime" => Same::Within(2),
        "pttl" | "pexpiretime" => Same::Within(2_000),
        _ => Same::Exactly,
    }
}

pub fn same(how: &Same, one: &Value, other: &Value) -> bool {
    match how {
        Same::Exactly => one == other,
        Same::AnyOrder => sorted(one) == sorted(other) && std::mem::discriminant(one) == std::mem::discriminant(other),
        Same::Shape => shape(one) == shape(other),
        Same::Within(limit) => match (one, other) {
            (Value::Integer(one), Value::Integer(other)) => (one - other).abs() <= *limit,
            (Value::Array(one), Value::Array(other)) if one.len() == other.len() => {
                one.iter().zip(other).all(|(one, other)| same(how, one, other))
            }
            _ => one == other,
        },
        Same::Queued => one.is_error() == other.is_error(),
    }
}

fn sorted(value: &Value) -> Vec<String> {
    let mut elements: Vec<String> = match value {
        Value::Map(pairs) => pairs.iter().map(|pair| format!("{pair:?}")).collect(),
        value if value.elements().is_empty() => vec![format!("{value:?}")],
        value => value.elements().iter().map(|element| format!("{element:?}")).collect(),
    };
    elements.sort_unstable();
    elements
}

/// Returns the type of a value, including its first elements. For an error, the first word.
fn shape(value: &Value) -> String {
    match value {
        Value::Error(text) => format!("-{}", text.split(' ').next().unwrap_or_default()),
        Value::Map(pairs) => {
            format!("%{}", pairs.first().map_or_default(|(key, value)| shape(key) + &shape(value)))
        }
        Value::Array(values) | Value::Set(values) | Value::Push(values) => {
            format!("{:?}[{}]", std::mem::discriminant(value), values.first().map_or_default(shape))
        }
        value => format!("{:?}", std::mem::discriminant(value)),
    }
}
