//! Counters and lists: writes that must be executed exactly once at every replica. All clients share the counters. A list belongs to one
//! connection, since replicas may get the writes of two clients in different orders.

use dynomite_tests::random::Random;
use dynomite_tests::resp::Value;

const COUNTERS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tally {
    Count(usize),
    /// Appends the next number to this list.
    Push(usize, u64),
    /// Removes the first element.
    Take(usize),
}

#[derive(Default)]
pub struct Tallies {
    /// The increments of each counter that were requested, and those that were acknowledged.
    counters: [u64; COUNTERS],
    acknowledged: [u64; COUNTERS],
    /// The numbers that were appended to each list.
    lists: Vec<u64>,
}

impl Tallies {
    pub fn new_list(&mut self) -> usize {
        self.lists.push(0);
        self.lists.len() - 1
    }

    pub fn choose(&mut self, list: usize, random: &mut Random) -> Tally {
        match random.below(8) {
            0..3 => {
                let counter = random.below(COUNTERS);
                self.counters[counter] += 1;
                Tally::Count(counter)
            }
            3 => Tally::Take(list),
            _ => {
                self.lists[list] += 1;
                Tally::Push(list, self.lists[list])
            }
        }
    }

    pub fn acknowledge(&mut self, tally: Tally) {
        if let Tally::Count(counter) = tally {
            self.acknowledged[counter] += 1;
        }
    }

    /// Checks that a counter has every increment that was acknowledged.
    pub fn judge_kept(&self, key: &str, content: &[String]) -> Result<(), String> {
        match counter_of(key).map(|counter| self.acknowledged[counter]) {
            Some(acknowledged) if count_in(content) < Some(acknowledged) => {
                Err(format!("{acknowledged} increments of {key} were acknowledged, and it is {content:?}"))
            }
            _ => Ok(()),
        }
    }

    /// Checks what a replica holds in the end: nothing was executed twice, and a list is in the order of its writes.
    /// `is_lossy`: the only replica with the right order may have been lost or outvoted.
    pub fn judge(&self, key: &str, content: &[String], is_lossy: bool) -> Result<(), String> {
        if let Some(counter) = counter_of(key) {
            let (held, asked) = (count_in(content), self.counters[counter]);
            return match held.is_some_and(|held| held <= asked) {
                true => Ok(()),
                false => Err(format!("{key} was incremented {asked} times and is {held:?}")),
            };
        }
        let mut numbers: Vec<u64> = content.iter().filter_map(|number| number.parse().ok()).collect();
        if is_lossy {
            numbers.sort_unstable();
        }
        match key.starts_with("list") && !numbers.is_sorted_by(|one, next| one < next) {
            false => Ok(()),
            true => Err(format!("{key} has elements twice, or in another order: {numbers:?}")),
        }
    }
}

fn counter_of(key: &str) -> Option<usize> {
    key.strip_prefix("counter")?.parse().ok()
}

fn count_in(content: &[String]) -> Option<u64> {
    content.first()?.parse().ok()
}

impl Tally {
    pub fn words(self) -> Vec<String> {
        match self {
            Tally::Count(counter) => vec!["INCR".to_owned(), format!("counter{counter}")],
            Tally::Push(list, number) => vec!["RPUSH".to_owned(), format!("list{list}"), number.to_string()],
            Tally::Take(list) => vec!["LPOP".to_owned(), format!("list{list}")],
        }
    }

    pub fn is_answered_by(self, reply: &Value) -> bool {
        match self {
            Tally::Count(_) | Tally::Push(..) => matches!(reply, Value::Integer(1..)),
            Tally::Take(_) => matches!(reply, Value::Bulk(_) | Value::Null),
        }
    }
}
