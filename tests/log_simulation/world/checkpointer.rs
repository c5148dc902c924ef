//! Performs a writer's orders for its checkpoints, as the daemon's thread does. Each step takes some time.

use std::collections::VecDeque;

use dynomite_log::checkpoint::{Answer, Order, RdbFile};

use super::World;

/// A step takes up to so many milliseconds.
const STEP_MAX: u64 = 250;

#[derive(Default)]
pub struct Checkpointer {
    pub orders: VecDeque<Order>,
    /// The first order has done its first step, if it has two.
    has_begun: bool,
    /// The time of the next step.
    at: Option<u64>,
    /// The datastore is a replica by an order of this process.
    is_master: bool,
}

impl Checkpointer {
    #[cfg(test)]
    pub fn is_reloading(&self) -> bool {
        self.is_master
    }
}

impl World {
    pub(super) fn run_checkpointer(&mut self, at: usize) {
        let (millis, node) = (self.wall_millis(at), &mut self.nodes[at]);
        let (Some(writer), own) = (node.writer.as_mut().filter(|one| one.is_open()), &mut node.checkpointer) else {
            return;
        };
        if node.checkpoint_period > 0 && (self.now + 300 * at as u64).is_multiple_of(node.checkpoint_period) {
            writer.order_checkpoint();
        }
        if node.datastore_paused_until > self.now {
            return;
        }
        if node.is_datastore_up && !own.is_master {
            node.datastore.is_replica = false;
        }
        let Some(order) = own.orders.front() else { return };
        let is_quick = matches!(order, Order::Discard { .. } | Order::Revive(_));
        if *own.at.get_or_insert_with(|| self.now + if is_quick { 0 } else { self.random.u64(..STEP_MAX) }) > self.now {
            return;
        }
        own.at = None;
        let has_link = own.is_master && node.datastore.is_replica && node.is_datastore_up;
        let answer = match (order, std::mem::take(&mut own.has_begun)) {
            (Order::Discard { number }, _) => node.files.rdb_files.remove(number).and(None),
            (Order::Revive(revivals), _) => {
                revivals.iter().filter(|_| has_link).for_each(|revival| node.datastore.revive(revival));
                None
            }
            (Order::Take { .. } | Order::Load(_), false) if !node.is_datastore_up => Some(Answer::Interrupted),
            (Order::Take { .. }, _) if node.is_disk_full => Some(Answer::Failed("the disk is full".to_owned())),
            (Order::Take { .. }, _) if node.refuses_checkpoints => Some(Answer::Failed("it cannot fork".to_owned())),
            (Order::Take { number }, false) => {
                own.at = (node.checkpoint_millis > 0).then_some(self.now + node.checkpoint_millis);
                node.datastore.set_clock(millis);
                node.files.rdb_files.insert(*number, node.datastore.save());
                own.has_begun = true;
                return;
            }
            (Order::Take { number }, true) => Some(Answer::Taken(RdbFile { number: *number, bytes: 100, crc32: 0 })),
            (Order::Load(_), false) if node.refuses_reloads => Some(Answer::Failed("it cannot dial".to_owned())),
            (Order::Load(_), false) => {
                node.datastore.begin_to_load();
                (own.has_begun, own.is_master) = (true, true);
                return;
            }
            (Order::Load(file), true) if has_link => {
                node.datastore.load_file(&node.files.rdb_files[&file.number]);
                self.meter.on_loss();
                Some(Answer::Done)
            }
            (Order::Load(_) | Order::Promote, _) => {
                own.is_master = false;
                node.datastore.is_replica &= !has_link;
                Some(if has_link { Answer::Done } else { Answer::Interrupted })
            }
        };
        own.orders.pop_front();
        if let Some(answer) = answer {
            writer.on_checkpoint_answer(answer);
            node.has_news = true;
        }
    }
}
