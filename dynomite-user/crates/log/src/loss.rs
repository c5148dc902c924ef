//! Writes that no replica has any more. A loss is reported until an operator accepts it, and it blocks nothing.
//!
//! The replicas of a shard tell each other their last loss, and keep it in their files. An acceptance is a time, which covers all
//! losses up to it. It goes from link to link through the whole cluster.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Loss {
    /// When the last loss was found, in microseconds since 1970.
    pub micros: u64,
    /// The entries of all losses since the last acceptance. 0: there is no loss.
    pub entries: u64,
}

impl Loss {
    /// Returns the loss, unless the acceptance of this time covers it.
    pub(crate) fn unless_accepted(self, accepted: u64) -> Loss {
        if self.micros > accepted { self } else { Loss::default() }
    }

    /// Adds a further loss. No earlier acceptance covers it, whatever the clock says.
    pub(crate) fn add(&mut self, entries: u64, now: u64, accepted: u64) {
        let micros = now.max(accepted.max(self.micros).saturating_add(1));
        *self = Loss { micros, entries: self.unless_accepted(accepted).entries.saturating_add(entries) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_acceptance_covers_no_later_loss_even_if_the_clock_goes_back() {
        let mut loss = Loss::default();
        [3, 4].into_iter().for_each(|entries| loss.add(entries, 100, 0));
        assert_eq!([0, 100, 500].map(|accepted| loss.unless_accepted(accepted).entries), [7, 7, 0]);
        loss.add(2, 50, 500);
        assert_eq!(loss.unless_accepted(500).entries, 2);
    }
}
