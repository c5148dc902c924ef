//! Logs images of the keys and elements whose local values are as good as any. All other replicas take them.

use std::time::Duration;

use bytes::Bytes;
use dynomite_base::Moment;
use dynomite_protocol::Database;
use dynomite_protocol::resp::learned;

use super::Repair;
use super::absence::Absence;
use super::copies::presence;
use super::image_rate::{ImageRate, image_delay};
use super::key::{Cause, Facts, KeyRepair};
use super::queue::Exit;
use super::resolve::{Evidence, Presence, Resolution};
use crate::context::Context;
use crate::datastore::batch::{Batch, Frames};
use crate::datastore::dump::{Dump, Dumps};
use crate::model::effect::elements::{Collection, Element};
use crate::model::effect::{ABSENT, Effect, Head, Kind, Value, fields, integer, move_into};
use crate::model::trouble::Trouble;
use crate::state::ReplicaState;
use crate::transport::view::View;

/// The queue is searched for due images so often.
const PERIOD: Duration = Duration::from_millis(20);
/// The number of images in one batch adapts, so that they have about this size.
const BYTES_WANTED: usize = 2 << 20;
/// A batch with so many commands reads only one element of each further key.
const COMMANDS_MAX: usize = 4096;

#[derive(Clone, Default)]
pub struct Publisher {
    searches_at: Moment,
    rate: ImageRate,
}

/// The keys that a batch reads for their images.
#[derive(Clone, Default)]
pub struct Imaged {
    whole: Dumps,
    /// Of each of these keys the batch reads only some elements, each with its deadline or not.
    partial: Vec<(Bytes, Vec<(Element, bool)>)>,
}

impl Imaged {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.whole.len() + self.partial.len() == 0
    }
}

impl Repair {
    /// Another replica needs the images of these keys.
    pub fn publish_now(&mut self, keys: &[Bytes], cx: &mut Context) {
        for key in keys {
            self.queue.suspect(key, Cause::Unlogged, cx);
            self.queue.set_urgent(key);
        }
        self.publisher.searches_at = cx.now;
    }

    /// Another replica has logged this image.
    pub fn on_logged_image(&mut self, image: &Effect, cx: &mut Context) {
        self.publisher.rate.on_image(image, cx.now);
        // The only datastore that has got an extension of this datacenter in time may be a former leader's, with a void write.
        if let Some(repair) = self.queue.get(&image.key)
            && repair.extended_to.is_some()
            && !repair.causes.has(Cause::Remote)
        {
            cx.calls.on_void_kept(Some(&image.key), cx.now);
        }
    }

    fn is_search_due(&self, now: Moment) -> bool {
        self.queue.count(Trouble::Differs) > 0 && self.publisher.searches_at <= now
    }

    fn due_images<'a>(&'a self, view: &'a View) -> impl Iterator<Item = &'a Bytes> {
        let delay = image_delay(view);
        let publishing = self.queue.iter().filter(|(_, repair)| !repair.is_wanted());
        publishing.filter(move |(key, repair)| self.publisher.rate.is_due(key, repair, delay, view)).map(|(key, _)| key)
    }

    pub fn has_due_images(&self, view: &View) -> bool {
        self.is_search_due(view.now) && self.due_images(view).next().is_some()
    }

    /// Returns the keys for the next entry of images. The next search begins only after a pause.
    pub fn search_images(&mut self, view: &View) -> Vec<Bytes> {
        if !self.is_search_due(view.now) {
            return Vec::new();
        }
        self.publisher.searches_at = view.now + PERIOD;
        self.due_images(view).take(self.keys_per_batch()).cloned().collect()
    }

    /// Adds the commands that read these keys, or their due elements.
    pub fn plan_images(&self, keys: Vec<Bytes>, batch: &mut Batch, view: &View) -> Imaged {
        let (mut whole, mut partial) = (Vec::new(), Vec::new());
        for key in keys {
            match self.queue.get(&key).filter(|repair| repair.is_partial()) {
                Some(repair) => partial.push((key.clone(), Repair::plan_elements(&key, repair, batch, view))),
                None => whole.push(key),
            }
        }
        Imaged { whole: Dumps::push(&whole, batch, view), partial }
    }

    fn plan_elements(key: &[u8], repair: &KeyRepair, batch: &mut Batch, view: &View) -> Vec<(Element, bool)> {
        let count = COMMANDS_MAX.saturating_sub(batch.count()).max(1);
        let bare = batch.select_for(key);
        batch.push_words(&[b"PEXPIRETIME", bare]);
        let mut elements = Vec::new();
        for element in repair.elements_older_than(image_delay(view), view.now).take(count) {
            batch.push_words(&element.reading(bare));
            let may_expire = element.collection == Collection::Hash && learned::has_field_deadlines();
            if may_expire {
                fields::with_reading(bare, &[&element.name], |words| batch.push_words(words));
            }
            elements.push((element.clone(), may_expire));
        }
        elements
    }

    /// Takes the replies to `plan_images`, and appends the images.
    pub fn complete_images(
        &mut self,
        state: &ReplicaState,
        imaged: &Imaged,
        absence: Absence,
        replies: &mut Frames<'_>,
        effects: &mut Vec<u8>,
        cx: &mut Context,
    ) {
        for (key, elements) in &imaged.partial {
            self.complete_element_reads(key, elements, replies, effects, cx);
        }
        // A key without room stays in the queue.
        let whole = imaged.whole.read(replies);
        let count = imaged.partial.len() + whole.len();
        for (key, dump) in whole {
            let Some(dump) = dump else { continue };
            // An entry in the same batch may have repaired the key, or have shown that another replica has more.
            if self.queue.trouble(key) != Some(Trouble::Differs) {
                continue;
            }
            // A key that exists after a flush may have only its last updates.
            let own =
                if absence == Absence::MaybeFlushed { Presence::Missing(absence) } else { presence(dump, absence) };
            match self.resolve(state, key, Evidence::Image(own), cx) {
                Resolution::KeepLocal(_) => self.write_image(key, dump, effects, cx),
                Resolution::AskNext => self.queue.suspect(key, Cause::Evicted, cx),
                _ => {}
            }
        }
        self.adapt_portion(count, effects.len(), BYTES_WANTED);
    }

    fn write_image(&mut self, key: &Bytes, (dump, deadline): Dump<'_>, effects: &mut Vec<u8>, cx: &mut Context) {
        let restore = Effect::restoring(key, dump);
        let start = effects.len();
        Head { kind: Kind::Image, deadline, ..restore.head }.write(&restore.command, effects);
        move_into(restore.database, effects, start);
        cx.counts.images_logged += 1;
        self.publisher.rate.on_image(&restore, cx.now);
        // Further urgent images precede the calls, too.
        if self.queue.knows(key, Facts::URGENT) {
            self.publisher.searches_at = cx.now;
        }
        self.queue.remove(key, Exit::Published, &mut cx.out.records);
    }

    fn complete_element_reads(
        &mut self,
        key: &[u8],
        elements: &[(Element, bool)],
        replies: &mut Frames<'_>,
        effects: &mut Vec<u8>,
        cx: &mut Context,
    ) {
        let ((database, bare), start) = (Database::of_name(key), effects.len());
        let probe = integer(replies.take_one()).unwrap_or(ABSENT);
        for (element, has_deadline) in elements {
            let value = Value::of(replies.take_one());
            // HSET would remove the field's deadline.
            let expires = *has_deadline && Value::of(replies.take_one()).integers().iter().any(|at| *at >= 0);
            if !self.queue.get(key).is_some_and(|repair| repair.has_element(element)) {
                continue;
            }
            if probe == ABSENT || expires || matches!(value, Value::Line(_)) {
                self.queue.suspect(key, Cause::Conflict, cx);
                continue;
            }
            if let Some(value) = value.text() {
                element.write_image(bare, value, probe, effects);
            }
            self.queue.remove_element(key, element, Exit::Published, &mut cx.out.records);
        }
        move_into(database, effects, start);
    }
}
