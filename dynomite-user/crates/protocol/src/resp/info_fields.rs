//! Reads fields from the reply to INFO.

/// Returns a field of the reply to INFO.
pub fn value_of(info: &str, field: &str) -> Option<String> {
    info.lines().find_map(|line| Some(line.strip_prefix(field)?.strip_prefix(':')?.trim().to_owned()))
}

/// Returns how many keys a datastore has, according to `INFO keyspace`.
pub fn keys_in(info: &str) -> u64 {
    let databases = info.lines().filter(|line| line.starts_with("db"));
    let keys = databases.filter_map(|line| line.split_once(":keys=")?.1.split(',').next()?.parse::<u64>().ok());
    keys.sum()
}
