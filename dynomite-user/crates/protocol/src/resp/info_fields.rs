//! Reads fields from the reply to INFO.

/// Returns a field of the reply to INFO.
pub fn value_of(info: &str, field: &str) -> Option<String> {
    info.lines().find_map(|line| Some(line.strip_prefix(field)?.strip_prefix(':')?.trim().to_owned()))
}

/// Returns true if a datastore evicts keys when it is full, according to `INFO memory`.
pub fn evicts(info: &str) -> bool {
    let differs = |field, value| value_of(info, field).is_some_and(|found| found != value);
    differs("maxmemory", "0") && differs("maxmemory_policy", "noeviction")
}

/// Returns true if the datastore refuses the writes that need memory, according to `INFO memory`.
pub fn is_out_of_memory(info: &str) -> bool {
    let [used, limit] = ["used_memory", "maxmemory"].map(|field| value_of(info, field)?.parse::<u64>().ok());
    !evicts(info) && limit.is_some_and(|limit| limit > 0 && used > Some(limit))
}

/// Returns the number of each database that has keys, and how many, according to `INFO keyspace`.
pub fn keyspace(info: &str) -> impl Iterator<Item = (u32, u64)> {
    info.lines().filter_map(|line| {
        let (number, counts) = line.strip_prefix("db")?.split_once(":keys=")?;
        Some((number.parse().ok()?, counts.split(',').next()?.parse().ok()?))
    })
}

/// The same, and how many of the keys have a deadline.
pub fn keyspace_with_deadlines(info: &str) -> impl Iterator<Item = (u32, u64, u64)> {
    info.lines().filter_map(|line| {
        let ((number, keys), (_, rest)) = (keyspace(line).next()?, line.split_once(",expires=")?);
        Some((number, keys, rest.split(',').next()?.parse().ok()?))
    })
}

/// Returns how many keys a datastore has in all databases.
pub fn keys_in(info: &str) -> u64 {
    keyspace(info).map(|(_, keys)| keys).sum()
}
