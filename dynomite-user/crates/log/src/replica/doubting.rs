//! Changes the doubts of a replica, and records each change in its files.

use bytes::Bytes;
use dynomite_protocol::Database;

use super::Replica;
use crate::context::Context;
use crate::doubts::Trouble;
use crate::effect::{Effect, Kind};
use crate::record::Record;

impl Replica {
    pub(super) fn raise(&mut self, key: &[u8], trouble: Trouble, cx: &mut Context) {
        self.eviction.missing.remove(key);
        if cx.holds(key) && self.doubts.raise(key, trouble, true, cx.now) {
            self.record_doubt(key, cx);
        }
    }

    /// The datastore has refused a write of another replica, so no decision may use the key until it is copied.
    pub(super) fn note_refusal(&mut self, key: &[u8], error: &[u8], cx: &mut Context) {
        cx.counts.effects_failed += 1;
        self.copying.report_refusal(key, error);
        self.raise(key, Trouble::Lacks, cx);
        if !self.doubts.refused().contains(key) {
            self.doubts.set_refused(key);
            self.record_doubt(key, cx);
        }
    }

    pub(super) fn note_extension(&mut self, key: &[u8], deadline: u64, is_late: bool, cx: &mut Context) {
        if self.doubts.note_extension(key, deadline, is_late) {
            self.record_doubt(key, cx);
        }
    }

    #[inline]
    pub(super) fn note_overwrite(&mut self, key: &[u8], cx: &mut Context) {
        if self.doubts.note_overwrite(key) {
            self.record_doubt(key, cx);
        }
    }

    /// No earlier extension counts for a key of this database.
    pub(super) fn note_flush(&mut self, database: Database, cx: &mut Context) {
        let extended = self.doubts.iter().filter(|(_, doubt)| doubt.extended_to != 0).map(|(key, _)| key.clone());
        let flushed: Vec<Bytes> = extended.filter(|key| Database::of_name(key).0 == database).collect();
        flushed.iter().for_each(|key| self.note_overwrite(key, cx));
    }

    /// Notes an executed effect if it is an overwrite or a flush.
    pub(super) fn note_replacement(&mut self, effect: &Effect, cx: &mut Context) {
        match effect.head.kind {
            Kind::Overwrite => self.note_overwrite(&effect.key, cx),
            Kind::Flush => self.note_flush(effect.database, cx),
            _ => {}
        }
    }

    fn record_doubt(&self, key: &[u8], cx: &mut Context) {
        if let Some(doubt) = self.doubts.get(key).filter(|doubt| doubt.is_recorded) {
            Record::of_doubt(key, doubt, &self.doubts).for_each(|record| cx.record(&record));
        }
    }

    pub(super) fn settle(&mut self, key: &[u8], cx: &mut Context) {
        self.eviction.missing.remove(key);
        if self.doubts.remove(key).is_some_and(|doubt| doubt.is_recorded) {
            cx.record(&Record::Doubt(Bytes::copy_from_slice(key), None));
        }
    }
}
