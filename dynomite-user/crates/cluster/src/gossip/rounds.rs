//! Decides when a round of gossip begins, and which nodes it asks.
//! Owns: the time of the next round. Knows nothing of: connections, what is said.

use std::time::Duration;

use dynomite_base::Moment;

/// How many members are asked in a round. A change reaches all of n nodes in about log(n) rounds, and a few more than one make up for
/// members that do not answer.
const ASKED: usize = 3;
/// While no node has answered yet, a round begins this often, whatever the configured interval.
const IMPATIENCE: Duration = Duration::from_secs(1);
/// News starts a round of its own after this time, so that several are sent together.
const NEWS_PAUSE: Duration = Duration::from_millis(200);

pub struct Rounds {
    interval: Duration,
    next_at: Moment,
    has_answer: bool,
    has_news: bool,
}

/// A round that begins.
#[derive(Debug, PartialEq, Eq)]
pub struct Round {
    /// The indices of the members to ask.
    pub asked: Vec<usize>,
    /// They should ask this node, too.
    pub has_news: bool,
}

impl Rounds {
    /// The first round begins at once.
    pub fn new(interval: Duration, now: Moment) -> Rounds {
        Rounds { interval, next_at: now, has_answer: false, has_news: false }
    }

    pub fn next_at(&self) -> Moment {
        self.next_at
    }

    /// Begins a round among this many members.
    pub fn begin(&mut self, members: usize, random: u64, now: Moment) -> Round {
        self.next_at = now + if self.has_answer { self.interval } else { self.interval.min(IMPATIENCE) };
        // Members in a row are as good as any, because each node begins elsewhere.
        let first = usize::try_from(random % members.max(1) as u64).unwrap_or(0);
        let asked = (0..members.min(ASKED)).map(|n| (first + n * (members / ASKED).max(1)) % members).collect();
        Round { asked, has_news: std::mem::take(&mut self.has_news) }
    }

    /// Something has changed that others should know soon.
    pub fn has_news(&mut self, now: Moment) {
        self.has_news = true;
        self.next_at = self.next_at.min(now + NEWS_PAUSE);
    }

    pub fn answered(&mut self) {
        self.has_answer = true;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_round_asks_a_few_different_members() {
        let mut rounds = Rounds::new(SECOND, Moment(0));
        for members in 0..20 {
            let mut all = BTreeSet::new();
            for random in 0..20 {
                let Round { asked, has_news } = rounds.begin(members, random, Moment(0));
                assert!(!has_news);
                assert_eq!(asked.iter().collect::<BTreeSet<_>>().len(), members.min(ASKED), "{members}: {asked:?}");
                all.extend(asked);
            }
            assert_eq!(all, (0..members).collect());
        }
    }

    #[test]
    fn rounds_are_frequent_until_a_node_answers() {
        let mut rounds = Rounds::new(SECOND * 30, Moment(0));
        assert_eq!(rounds.next_at(), Moment(0));
        rounds.begin(1, 0, Moment(0));
        assert_eq!(rounds.next_at(), Moment(0) + IMPATIENCE);
        rounds.answered();
        rounds.begin(1, 0, Moment(0));
        assert_eq!(rounds.next_at(), Moment(0) + SECOND * 30);
        rounds.has_news(Moment(0) + SECOND);
        rounds.has_news(Moment(0) + SECOND * 2);
        assert_eq!(rounds.next_at(), Moment(0) + SECOND + NEWS_PAUSE);
        assert!(rounds.begin(1, 0, rounds.next_at()).has_news && !rounds.begin(1, 0, rounds.next_at()).has_news);
    }
}
