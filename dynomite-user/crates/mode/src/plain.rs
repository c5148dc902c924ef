//! Hands the node over to plain replication, from the start or at the end of a provisional log.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dynomite_log::{FUNCTIONS, Left, Remainder, Settings, Value, bare_libraries};
use dynomite_replication::MemberJobs;
use dynomite_replication::healing::{absence, restarts};
use dynomite_ring::{Node, PeerId, Place};
use dynomite_state::hints::written::FUNCTIONS_HINT;
use dynomite_state::{Basis, Missed, MissingData, Replicates, Rule, UnknownCause};

use crate::environment::ModeEnvironment;
use crate::{datastore, memcached};

const RETRY: Duration = Duration::from_secs(1);

pub struct ToPlain {
    pub cluster: Arc<dyn ModeEnvironment>,
    pub jobs: Arc<MemberJobs>,
    pub settings: Settings,
    /// An empty datastore is filled.
    pub fills: bool,
    /// The configuration lets the node change to the log later.
    pub may_return: bool,
}

impl ToPlain {
    /// Makes handshakes say that this node is plain.
    pub fn announce(&self) {
        let replicates = if self.may_return { Replicates::PlainForNow } else { Replicates::Plain };
        self.cluster.verifier().announce(replicates, Basis::Own);
    }

    /// Keeps hints for the keys that a replica may lack. `None` stands for any key.
    pub fn add_hints<'a>(&self, node: &Node, keys: Option<impl Iterator<Item = &'a [u8]>>) {
        if !Rule::Remainder.holds() {
            return;
        }
        let (hints, place, now) = (&self.cluster.shared().hints, Arc::new(Place::of(node)), self.cluster.wall_millis());
        let Some(keys) = keys else { return hints.add([(place, Missed::Unknown(UnknownCause::MissedWrites))], now) };
        let key = |key: &[u8]| if key == FUNCTIONS { FUNCTIONS_HINT.into() } else { key.into() };
        let keys = keys.filter(|key| *key != FUNCTIONS || !self.cluster.has_memcached());
        // This replica may have too much instead of too little, such as an open decision. If all replicas get hints, it must
        // not lose against one that lacks an acknowledged write.
        let is_certain = *place != Place::of(self.cluster.topology().own());
        hints.add(keys.map(|one| (place.clone(), Missed::Key { key: key(one), is_certain })), now);
    }

    /// Notes what this node's datastore lacks at the end of the log.
    pub fn note_datastore(&self, left: Left) {
        let shared = self.cluster.shared();
        if left == Left::Partial {
            let own = Arc::new(Place::of(self.cluster.topology().own()));
            shared.hints.add([(own, Missed::Unknown(UnknownCause::LostData))], self.cluster.wall_millis());
            // That hint flushes a memcached, which then lacks nothing that could be copied.
            if !self.cluster.has_memcached() {
                shared.lack(MissingData::Lost);
            }
        }
    }

    /// A memcached that was cut off may have missed later writes of the items that its log has not delivered. So it deletes
    /// them, and its hints delete them at the other replicas.
    fn delete_undelivered(&self, ended: &Remainder) -> io::Result<()> {
        let missed = ended.missed.iter().flat_map(|(_, keys)| keys).flatten().map(|key| &key[..]);
        let (keys, topology) = (missed.filter(|key| *key != FUNCTIONS), self.cluster.topology());
        for key in keys.clone() {
            let others = topology.owners(self.cluster.token(key)).filter(|(.., peer)| *peer != PeerId::SELF);
            others
                .filter_map(|(.., peer)| topology.node(peer))
                .for_each(|node| self.add_hints(node, Some([key].into_iter())));
        }
        memcached::delete_items(&*self.cluster, keys)
    }

    /// Lets clients and the healer go on. `ended` is what the replica of this process has left.
    pub fn begin(&self, ended: Option<&Remainder>) {
        let had_log = ended.is_some();
        let (cluster, mode) = (&*self.cluster, &self.cluster.shared().mode);
        self.announce();
        let why = mode.objection().unwrap_or_default();
        match had_log {
            true => tracing::warn!("this node gives up its provisional log and uses plain replication, because {why}"),
            false => tracing::info!("this node uses plain replication, because {why}"),
        }
        if let Some(ended) = ended.filter(|ended| ended.is_cut_off && cluster.has_memcached())
            && let Err(error) = self.delete_undelivered(ended)
        {
            tracing::warn!("this node may pass on outdated items, because memcached has not deleted them: {error}");
        }
        let ended = ended.filter(|_| !cluster.has_memcached());
        if ended.is_some_and(|ended| ended.is_cut_off)
            && let Err(why) = absence::notice(cluster)
        {
            tracing::debug!("it is not known whether this node has missed writes: {why}");
        }
        if ended.is_some_and(|ended| ended.datastore == Left::Whole)
            && let Err(error) = restarts::take_over_from_log(cluster)
        {
            tracing::debug!("the healer checks the datastore as after a start: {error}");
        }
        // The libraries are replaced before a client can load newer ones.
        let is_clean = had_log && self.remove_traces().is_ok();
        mode.choose_plain();
        self.jobs.examine_datastore(self.fills);
        if self.fills && cluster.has_memcached() {
            let own = self.cluster.clone();
            cluster.spawn("fill", Box::new(move || memcached::join(&*own))).unwrap_or_else(|_| cluster.skip_fill());
        }
        if !is_clean {
            self.remove_traces_for_good();
        }
    }

    /// Waits for the datastore, because a marker that stayed would make a later start choose the log.
    pub fn remove_traces_for_good(&self) {
        while !self.cluster.shared().node.is_leaving() && self.remove_traces().is_err() {
            self.cluster.sleep(RETRY);
        }
    }

    /// Deletes the log's keys, and takes the recorder out of the function libraries.
    pub fn remove_traces(&self) -> io::Result<()> {
        if self.cluster.has_memcached() {
            return memcached::remove_traces(&*self.cluster);
        }
        let (mut datastore, keys) = (self.cluster.datastore()?, self.settings.own_keys());
        let mut ask = |words: &[&[u8]]| datastore.send(words).and_then(|()| datastore.receive_frame());
        let is_selected = ask(&[b"SELECT", self.settings.own_database().to_string().as_bytes()])? == b"+OK\r\n";
        match &ask(&[b"EXISTS", keys[0].as_bytes()])?[..] {
            b":1\r\n" if is_selected => {}
            reply if reply.starts_with(b"-LOADING") || reply.starts_with(b"-BUSY") => {
                return Err(io::ErrorKind::ResourceBusy.into());
            }
            _ => return Ok(()),
        }
        datastore::note_served_databases(&*self.cluster)?;
        for library in bare_libraries(&ask(&[b"FUNCTION", b"LIST", b"WITHCODE"])?) {
            ask(&[b"FUNCTION", b"LOAD", b"REPLACE", &library])?;
        }
        let fields = ask(&[b"HKEYS", keys[0].as_bytes()])?;
        let further = Value::of(&fields).texts().into_iter().filter_map(|field| self.settings.own_key_of(field));
        datastore
            .ask(
                &["DEL".to_owned()]
                    .into_iter()
                    .chain(keys)
                    .chain([datastore::notes_key(&self.settings)])
                    .chain(further)
                    .collect::<Vec<_>>(),
            )
            .map(drop)
    }
}
