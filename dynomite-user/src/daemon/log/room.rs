//! Says whether `state_directory` has room for the checkpoints of a store, before the node begins to take them.

use std::fs;
use std::io::Read as _;
use std::time::Duration;

use dynomite_log::Settings;
use dynomite_protocol::Protocol;
use dynomite_protocol::resp::info_fields::{evicts, value_of};

use crate::config::Config;
use crate::daemon::{conversation, state_file};
use crate::log_writer::has_manifest;

const TIMEOUT: Duration = Duration::from_secs(1);
/// Two checkpoints and the log between them take three RDB files, each of which is seldom above two thirds of the memory.
const TIMES_THE_DATA: u64 = 2;

/// Returns how much room is missing. `None` also for a datastore that does not answer, or that gets no checkpoints.
pub fn shortage(config: &Config) -> Option<String> {
    let has_redis = config.protocol == Protocol::Resp;
    let mut datastore =
        has_redis.then(|| conversation::with_server(config, &config.datastore.address, TIMEOUT))?.ok()?;
    let info = datastore.ask(&["INFO", "memory", "keyspace"]).ok()?;
    let is_cache = evicts(&info) && value_of(&info, "maxmemory_policy")?.starts_with("allkeys");
    let settings = Settings { databases: config.served_databases(), ..Settings::default() };
    if is_cache || settings.foreign_database(&info).is_some() {
        return None;
    }
    let directory = state_file::path(config, "log").parent()?.to_owned();
    let disk = rustix::fs::statvfs(&directory).ok()?;
    let needed = TIMES_THE_DATA * value_of(&info, "used_memory_dataset")?.parse::<u64>().ok()?;
    let [needed, free] = [needed, disk.f_bavail.saturating_mul(disk.f_frsize)].map(|bytes| bytes >> 20);
    let directory = directory.display();
    (free < needed)
        .then(|| format!("the checkpoints of the datastore need {needed} MB in {directory}, which has {free} MB free"))
}

/// Returns true if a release without checkpoints has written the log's last files.
pub fn is_upgraded(config: &Config) -> bool {
    let directory = state_file::path(config, "log");
    let shards = fs::read_dir(&directory).into_iter().flatten().flatten();
    let files = shards.filter_map(|shard| fs::read_dir(shard.path()).ok()?.flatten().map(|file| file.path()).max());
    let is_earlier = |path| {
        let mut start = Vec::new();
        fs::File::open(path).and_then(|file| file.take(32).read_to_end(&mut start)).is_ok()
            && dynomite_log::record::precedes_syncs(&start)
    };
    !has_manifest(&directory) && files.map(is_earlier).min() == Some(true)
}
