//! A hash of everything that the writers of a seed send and store. A change that only moves code leaves it as it is.

use std::cell::RefCell;
use std::hash::{DefaultHasher, Hash, Hasher};

use dynomite_log::{FileChange, Output};

thread_local! {
    static HASHER: RefCell<Option<DefaultHasher>> = const { RefCell::new(None) };
}

pub fn begin() {
    HASHER.set(Some(DefaultHasher::new()));
}

/// Returns `None` unless this thread has called `begin`.
pub fn finish() -> Option<u64> {
    HASHER.take().map(|hasher| hasher.finish())
}

/// Adds the records, the datastore commands and the messages of one step of a node.
pub fn add(now: u64, node: usize, output: &Output) {
    HASHER.with_borrow_mut(|hasher| {
        let Some(hasher) = hasher else { return };
        let mut bytes = output.to_datastore.clone().into_vec();
        for (_, change) in &output.files {
            match change {
                FileChange::Append(records) => bytes.extend(records.clone().into_vec()),
                FileChange::Begin(segment) => bytes.extend_from_slice(&segment.start),
                FileChange::SyncAside(_) => bytes.push(2),
                FileChange::Checkpoint(manifest) => bytes.extend(manifest.iter().flat_map(|one| one.encode())),
                FileChange::Sync => bytes.push(1),
                FileChange::DeleteAll => bytes.push(0),
            }
        }
        for (_, envelope) in &output.messages {
            envelope.encode(&mut bytes);
        }
        if !bytes.is_empty() {
            (now, node, bytes).hash(hasher);
        }
    });
}
