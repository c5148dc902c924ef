//! Union, intersection and difference of sorted sets, returned or stored.

use super::arguments::{Argv, count, counted_keys, is};
use super::error::{CommandError, CommandResult, SYNTAX};
use super::set::{card_options, scores};
use super::store::Store;
use super::value::SortedSet;
use super::zset::{keep, write_members};
use crate::dict::Dict;
use crate::number::parse_float;

#[derive(Clone, Copy, PartialEq, Eq)]
enum SortedSetOperation {
    Union,
    Inter,
    Diff,
}

#[derive(Clone, Copy)]
enum Aggregate {
    Sum,
    Min,
    Max,
}

impl Aggregate {
    fn join(self, left: f64, right: f64) -> f64 {
        match self {
            // The sum of infinities with different signs is 0.
            Aggregate::Sum if (left + right).is_nan() => 0.0,
            Aggregate::Sum => left + right,
            Aggregate::Min => left.min(right),
            Aggregate::Max => left.max(right),
        }
    }
}

/// Parses `numkeys key… [WEIGHTS …] [AGGREGATE …] [WITHSCORES]` from argument `at` on. Returns the result and whether
/// scores are requested.
fn combine(
    store: &Store,
    arguments: Argv<'_>,
    at: usize,
    how: SortedSetOperation,
    name: &str,
    stores: bool,
) -> CommandResult<(SortedSet, bool)> {
    let no_keys = CommandError::text(format!("ERR at least 1 input key is needed for '{name}' command"));
    if crate::number::parse_integer(arguments[at]).is_none() {
        return Err(super::error::NOT_INTEGER);
    }
    let (keys, mut at) = counted_keys(arguments, at, no_keys)?;
    let inputs: Vec<Vec<(Vec<u8>, f64)>> =
        keys.iter().map(|key| scores(store.value(key))).collect::<CommandResult<_>>()?;
    let (mut weights, mut aggregate, mut with_scores) = (vec![1.0; keys.len()], Aggregate::Sum, false);
    while at < arguments.len() {
        let left = arguments.len() - at - 1;
        if how != SortedSetOperation::Diff && is(arguments[at], "weights") && left >= keys.len() {
            for (weight, argument) in weights.iter_mut().zip(&arguments[at + 1..]) {
                *weight = parse_float(argument).ok_or(CommandError::of("ERR weight value is not a float"))?;
            }
            at += keys.len();
        } else if how != SortedSetOperation::Diff && is(arguments[at], "aggregate") && left >= 1 {
            aggregate = match arguments[at + 1].to_ascii_lowercase().as_slice() {
                b"sum" => Aggregate::Sum,
                b"min" => Aggregate::Min,
                b"max" => Aggregate::Max,
                _ => return Err(SYNTAX),
            };
            at += 1;
        } else if !stores && is(arguments[at], "withscores") {
            with_scores = true;
        } else {
            return Err(SYNTAX);
        }
        at += 1;
    }
    let weigh = |score: f64, weight: f64| {
        let weighed = score * weight;
        if weighed.is_nan() { 0.0 } else { weighed }
    };
    // The score of each member so far, and the number of inputs that contain it.
    let mut joined: Dict<(f64, usize)> = Dict::default();
    for (place, (input, &weight)) in inputs.iter().zip(&weights).enumerate() {
        for (member, score) in input {
            let score = weigh(*score, weight);
            match joined.get_mut(member) {
                Some((before, seen)) => {
                    *before = aggregate.join(*before, score);
                    *seen += 1;
                }
                None if how == SortedSetOperation::Union || place == 0 => _ = joined.insert(member, (score, 1)),
                None => {}
            }
        }
    }
    let stays = |seen: usize| match how {
        SortedSetOperation::Union => true,
        SortedSetOperation::Inter => seen == inputs.len(),
        SortedSetOperation::Diff => seen == 1,
    };
    let first: &[(Vec<u8>, f64)] = inputs.first().map_or(&[], Vec::as_slice);
    let result = match how {
        // The scores of the first input, unchanged.
        SortedSetOperation::Diff => {
            let left = |member: &[u8]| joined.get(member).is_some_and(|(_, seen)| stays(*seen));
            first.iter().filter(|(member, _)| left(member)).cloned().collect()
        }
        _ => joined.iter().filter(|(_, (_, seen))| stays(*seen)).map(|(m, (score, _))| (m.to_vec(), *score)).collect(),
    };
    Ok((result, with_scores))
}

fn write_result(
    store: &Store,
    arguments: Argv<'_>,
    how: SortedSetOperation,
    name: &str,
    out: &mut Vec<u8>,
) -> CommandResult {
    let (sorted, with_scores) = combine(store, arguments, 1, how, name, false)?;
    write_members(sorted.iter(), with_scores, out);
    Ok(())
}

fn put(
    store: &mut Store,
    arguments: Argv<'_>,
    how: SortedSetOperation,
    name: &str,
    out: &mut Vec<u8>,
) -> CommandResult {
    let (sorted, _) = combine(store, arguments, 2, how, name, true)?;
    keep(store, arguments[1], sorted, out);
    Ok(())
}

pub fn zunion(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    write_result(store, arguments, SortedSetOperation::Union, "zunion", out)
}

pub fn zinter(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    write_result(store, arguments, SortedSetOperation::Inter, "zinter", out)
}

pub fn zdiff(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    write_result(store, arguments, SortedSetOperation::Diff, "zdiff", out)
}

pub fn zunionstore(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    put(store, arguments, SortedSetOperation::Union, "zunionstore", out)
}

pub fn zinterstore(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    put(store, arguments, SortedSetOperation::Inter, "zinterstore", out)
}

pub fn zdiffstore(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    put(store, arguments, SortedSetOperation::Diff, "zdiffstore", out)
}

pub fn zintercard(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let (keys, max) =
        card_options(arguments, CommandError::of("ERR at least 1 input key is needed for 'zintercard' command"))?;
    let inputs: Vec<SortedSet> =
        keys.iter().map(|key| Ok(scores(store.value(key))?.into_iter().collect())).collect::<CommandResult<_>>()?;
    let (first, others) = inputs.split_first().expect("at least one key");
    let everywhere = |member: &[u8]| others.iter().all(|other| other.score(member).is_some());
    count(first.iter().filter(|ranked| everywhere(&ranked.member)).take(max).count(), out);
    Ok(())
}
