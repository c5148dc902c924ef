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
    counters: [u64; COUNTERS],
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

    /// Checks what a replica holds in the end: nothing was executed twice, and a list is in the order of its writes.
    /// `is_lossy`: the only replica with the right order may have been lost or outvoted.
    pub fn judge(&self, key: &str, content: &[String], is_lossy: bool) -> Result<(), String> {
        if let Some(counter) = key.strip_prefix("counter").and_then(|number| number.parse::<usize>().ok()) {
            let (held, asked) = (content.first().and_then(|held| held.parse().ok()), self.counters[counter]);
            return match held.is_some_and(|held: u64| held <= asked) {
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
