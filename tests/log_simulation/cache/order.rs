//! Searches for an order of a key's requests in which one memcached gives their replies. A request takes effect between its start
//! and its reply, and behind the earlier ones of its client.

use std::collections::HashSet;

use super::request::{Reply, Request, Value, Verb};

/// A request with what the faults allow it.
pub struct Step<'a> {
    pub request: &'a Request,
    /// It may miss an item that exists.
    pub may_miss: bool,
    /// No request that begins later finds the item to which this one has given its time to live.
    pub life_ends: u64,
}

/// The item and the end of its life. Its token is unknown until a client reads it.
type State = Option<(Value, u64)>;

impl Step<'_> {
    /// Returns the reply and the next state if the request finds no item. Only a read or a touch leaves a missed item to later requests.
    fn on_miss(&self, state: &State) -> (Reply, State) {
        match self.request.verb {
            Verb::Get | Verb::Gets | Verb::Touch => (Reply::Missing, state.clone()),
            Verb::Set | Verb::Add => (Reply::Done, self.stored()),
            Verb::Flush => (Reply::Done, None),
            _ => (Reply::Missing, None),
        }
    }

    fn on_hit(&self, value: &Value, ends: u64) -> (Reply, State) {
        let (request, same) = (self.request, || Some((value.clone(), ends)));
        let updated = |data| Some((Value { data, token: None, ..*value }, ends));
        match request.verb {
            Verb::Get => (Reply::Value(Value { token: None, ..value.clone() }), same()),
            Verb::Gets => {
                let read =
                    Value { token: value.token.or(request.value().and_then(|read| read.token)), ..value.clone() };
                (Reply::Value(read.clone()), Some((read, ends)))
            }
            Verb::Add => (Reply::Exists, same()),
            Verb::Cas(token) if value.token != Some(token) => (Reply::Exists, same()),
            Verb::Set | Verb::Replace | Verb::Cas(_) => (Reply::Done, self.stored()),
            Verb::Append => (Reply::Done, updated(value.data.clone() + &request.data)),
            Verb::Incr => {
                let sum = (value.data.parse::<u64>().expect("counters have numbers") + 1).to_string();
                (Reply::Number(sum.clone()), updated(sum))
            }
            Verb::Touch => (Reply::Done, Some((value.clone(), self.life_ends))),
            Verb::Delete | Verb::Flush => (Reply::Done, None),
        }
    }

    fn stored(&self) -> State {
        Some((Value { data: self.request.data.clone(), flags: self.request.number, token: None }, self.life_ends))
    }

    fn next_states(&self, state: &State) -> Vec<State> {
        let Request { verb, reply, began, .. } = self.request;
        if *reply == Reply::Refused {
            // memcached drops the item that a `set` was to replace, and may do so for another write.
            return if *verb == Verb::Set { vec![None] } else { vec![state.clone(), None] };
        }
        let hit = state.as_ref().filter(|(_, ends)| ends >= began).map(|(value, ends)| self.on_hit(value, *ends));
        let miss = (hit.is_none() || self.may_miss).then(|| self.on_miss(state));
        let outcomes = hit.into_iter().chain(miss);
        outcomes.filter(|(given, _)| given == reply || *reply == Reply::Unknown).map(|(_, next)| next).collect()
    }
}

fn precedes(one: &Request, other: &Request) -> bool {
    one.ended < other.began || one.reply != Reply::Unknown && one.client == other.client && one.number < other.number
}

pub fn exists(steps: &[Step<'_>]) -> bool {
    let set_of = |is_meant: &dyn Fn(&Request) -> bool| {
        steps.iter().enumerate().map(|(at, step)| u64::from(is_meant(step.request)) << at).sum::<u64>()
    };
    let earlier: Vec<u64> = steps.iter().map(|step| set_of(&|one| precedes(one, step.request))).collect();
    let answered = set_of(&|request| request.reply != Reply::Unknown);
    let (mut open, mut seen) = (vec![(0_u64, None)], HashSet::new());
    // All results of appends that no client has read count as one state.
    let is_read =
        |data: &str| steps.iter().filter_map(|step| step.request.value()).any(|one| one.data.starts_with(data));
    let mut places: Vec<usize> = (0..steps.len()).collect();
    places.sort_by_key(|at| std::cmp::Reverse(steps[*at].request.ended));
    while let Some((done, state)) = open.pop() {
        if answered & !done == 0 {
            return true;
        }
        for at in places.iter().filter(|at| done & 1 << **at == 0 && earlier[**at] & !done == 0) {
            for mut next in steps[*at].next_states(&state) {
                if let Some((value, _)) = next.as_mut().filter(|_| steps[*at].request.verb == Verb::Append)
                    && !is_read(&value.data)
                {
                    value.data.clear();
                }
                let is_useful = answered & 1 << at != 0 || next != state;
                if is_useful && seen.insert((done | 1 << at, next.clone())) {
                    open.push((done | 1 << at, next));
                }
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The requests follow each other. The data and the flags of each are its place.
    fn is_allowed(history: &[(Verb, Reply)], may_miss: bool) -> bool {
        let request = |((verb, reply), number): ((Verb, Reply), u32)| {
            let (began, data) = (u64::from(number), number.to_string());
            let ended = if reply == Reply::Unknown { u64::MAX } else { began };
            Request { number, verb, data, began, ended, reply, ..Request::default() }
        };
        let requests: Vec<Request> = history.iter().cloned().zip(0..).map(request).collect();
        exists(&requests.iter().map(|request| Step { request, may_miss, life_ends: u64::MAX }).collect::<Vec<_>>())
    }

    fn read(flags: u32) -> (Verb, Reply) {
        (Verb::Gets, Reply::Value(Value { data: flags.to_string(), flags, token: Some(7) }))
    }

    #[test]
    fn a_cause_allows_a_miss_and_never_an_old_or_refused_value() {
        let [set, add, cas, flush] =
            [Verb::Set, Verb::Add, Verb::Cas(7), Verb::Flush].map(|one| move || (one, Reply::Done));
        let verdicts = |history: &[(Verb, Reply)]| [false, true].map(|may_miss| is_allowed(history, may_miss));
        assert_eq!(verdicts(&[(Verb::Set, Reply::Unknown), set(), read(0), cas()]), [true, true]);
        assert_eq!(verdicts(&[set(), (Verb::Get, Reply::Missing), read(0)]), [false, true]);
        assert_eq!(verdicts(&[add(), add()]), [false, true]);
        assert_eq!(verdicts(&[set(), set(), read(0)]), [false, false]);
        assert_eq!(verdicts(&[set(), flush(), read(0)]), [false, false]);
        assert_eq!(verdicts(&[set(), (Verb::Delete, Reply::Missing), read(0)]), [false, false]);
        assert_eq!(verdicts(&[set(), (Verb::Add, Reply::Exists), read(1)]), [false, false]);
        assert_eq!(verdicts(&[set(), read(0), cas(), cas()]), [false, false]);
    }
}
