//! Commands on a single sorted set. `zset_combine` has those on several.

use dynomite_protocol::resp::encode;

use super::arguments::{
    Argv, bulk_or_null, count, count_or_null, counted_keys, integer, is, null, null_array, positive, range,
    timeout_millis,
};
use super::error::{CommandError, CommandResult, NOT_FLOAT, OUT_OF_RANGE, SYNTAX};
use super::hash::{nothing, pick};
use super::list::pop_count;
use super::store::Store;
use super::value::{Ranked, SortedSet, Value};
use crate::number::{format_float, parse_float};

const NOT_A_SCORE: CommandError = CommandError::of("ERR resulting score is not a number (NaN)");

pub(crate) fn write_score(score: f64, out: &mut Vec<u8>) {
    encode::bulk(format_float(score).as_bytes(), out);
}

fn score_or_null(score: Option<f64>, out: &mut Vec<u8>) {
    match score {
        Some(score) => write_score(score, out),
        None => null(out),
    }
}

pub(crate) fn write_members<'a>(
    members: impl Iterator<Item = &'a Ranked> + Clone,
    with_scores: bool,
    out: &mut Vec<u8>,
) {
    encode::array_head(members.clone().count() * if with_scores { 2 } else { 1 }, out);
    for ranked in members {
        encode::bulk(&ranked.member, out);
        if with_scores {
            write_score(ranked.score, out);
        }
    }
}

#[derive(Default)]
struct Conditions {
    new: bool,
    old: bool,
    greater: bool,
    less: bool,
    changed: bool,
    incr: bool,
}

pub fn zadd(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let mut conditions = Conditions::default();
    let mut at = 2;
    while at < arguments.len() {
        match arguments[at].to_ascii_lowercase().as_slice() {
            b"nx" => conditions.new = true,
            b"xx" => conditions.old = true,
            b"gt" => conditions.greater = true,
            b"lt" => conditions.less = true,
            b"ch" => conditions.changed = true,
            b"incr" => conditions.incr = true,
            _ => break,
        }
        at += 1;
    }
    let pairs = &arguments[at..];
    if pairs.is_empty() || pairs.len() % 2 == 1 {
        return Err(SYNTAX);
    }
    if conditions.new && conditions.old {
        return Err(CommandError::of("ERR XX and NX options at the same time are not compatible"));
    }
    if conditions.greater && (conditions.new || conditions.less) || conditions.less && conditions.new {
        return Err(CommandError::of("ERR GT, LT, and/or NX options at the same time are not compatible"));
    }
    if conditions.incr && pairs.len() > 2 {
        return Err(CommandError::of("ERR INCR option supports a single increment-element pair"));
    }
    let scores: Vec<f64> =
        pairs.chunks(2).map(|pair| parse_float(pair[0]).ok_or(NOT_FLOAT)).collect::<CommandResult<_>>()?;
    let (key, mut added, mut updated, mut reported) = (arguments[1], 0, 0, None);
    if store.sorted(key)?.is_none() && conditions.old {
        return Ok(if conditions.incr { null(out) } else { count(0, out) });
    }
    let sorted = store.sorted_or_new(key)?;
    for (pair, &score) in pairs.chunks(2).zip(&scores) {
        let before = sorted.score(pair[1]);
        if before.is_some() && conditions.new {
            continue;
        }
        let score = match before {
            Some(before) if conditions.incr => before + score,
            _ => score,
        };
        if score.is_nan() {
            store.drop_if_empty(key);
            return Err(NOT_A_SCORE);
        }
        let takes = match before {
            None => !conditions.old,
            Some(before) => !(conditions.greater && score <= before || conditions.less && score >= before),
        };
        if takes {
            added += usize::from(before.is_none());
            updated += usize::from(before.is_some_and(|before| before != score));
            // A zero with another sign is the same score.
            if before != Some(score) {
                sorted.insert(pair[1], score);
            }
            reported = Some(score);
        }
    }
    if added + updated > 0 {
        store.changed(key);
    }
    store.drop_if_empty(key);
    match (conditions.incr, reported) {
        (true, Some(score)) => write_score(score, out),
        (true, None) => null(out),
        (false, _) => count(if conditions.changed { added + updated } else { added }, out),
    }
    Ok(())
}

pub fn zincrby(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let step = parse_float(arguments[2]).ok_or(NOT_FLOAT)?;
    let score = store.sorted(arguments[1])?.and_then(|sorted| sorted.score(arguments[3])).unwrap_or(0.0) + step;
    if score.is_nan() {
        return Err(NOT_A_SCORE);
    }
    store.sorted_or_new(arguments[1])?.insert(arguments[3], score);
    store.changed(arguments[1]);
    write_score(score, out);
    Ok(())
}

pub fn zrem(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let Some(sorted) = store.sorted_mut(arguments[1])? else { return Ok(count(0, out)) };
    let gone = arguments[2..].iter().filter(|member| sorted.remove(member).is_some()).count();
    count(gone, out);
    if gone > 0 {
        store.changed(arguments[1]);
        store.drop_if_empty(arguments[1]);
    }
    Ok(())
}

pub fn zscore(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let score = store.sorted(arguments[1])?.and_then(|sorted| sorted.score(arguments[2]));
    score_or_null(score, out);
    Ok(())
}

pub fn zmscore(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let sorted = store.sorted(arguments[1])?;
    encode::array_head(arguments.len() - 2, out);
    for member in &arguments[2..] {
        let score = sorted.and_then(|sorted| sorted.score(member));
        score_or_null(score, out);
    }
    Ok(())
}

pub fn zcard(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    count(store.sorted(arguments[1])?.map_or(0, SortedSet::len), out);
    Ok(())
}

pub fn zrank(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let rank = store.sorted(arguments[1])?.and_then(|sorted| sorted.rank(arguments[2]));
    count_or_null(rank, out);
    Ok(())
}

pub fn zrevrank(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let sorted = store.sorted(arguments[1])?;
    let rank = sorted.and_then(|sorted| Some(sorted.len() - 1 - sorted.rank(arguments[2])?));
    count_or_null(rank, out);
    Ok(())
}

/// A range of members.
#[derive(Clone, Debug)]
enum MemberRange {
    Ranks(i64, i64),
    /// The lowest and the highest score, each inclusive or exclusive.
    Scores {
        min: (f64, bool),
        max: (f64, bool),
    },
    Bytes {
        min: Edge,
        max: Edge,
    },
}

#[derive(Clone, Debug)]
enum Edge {
    First,
    Last,
    With(Vec<u8>),
    Without(Vec<u8>),
}

fn score_edge(argument: &[u8]) -> CommandResult<(f64, bool)> {
    let (text, with) = match argument.strip_prefix(b"(") {
        Some(text) => (text, false),
        None => (argument, true),
    };
    parse_float(text).map(|score| (score, with)).ok_or(CommandError::of("ERR min or max is not a float"))
}

fn byte_edge(argument: &[u8]) -> CommandResult<Edge> {
    match argument {
        b"-" => Ok(Edge::First),
        b"+" => Ok(Edge::Last),
        [b'[', text @ ..] => Ok(Edge::With(text.to_vec())),
        [b'(', text @ ..] => Ok(Edge::Without(text.to_vec())),
        _ => Err(CommandError::of("ERR min or max not valid string range item")),
    }
}

impl MemberRange {
    fn scores(min: &[u8], max: &[u8]) -> CommandResult<MemberRange> {
        Ok(MemberRange::Scores { min: score_edge(min)?, max: score_edge(max)? })
    }

    fn bytes(min: &[u8], max: &[u8]) -> CommandResult<MemberRange> {
        Ok(MemberRange::Bytes { min: byte_edge(min)?, max: byte_edge(max)? })
    }

    fn ranks(start: &[u8], stop: &[u8]) -> CommandResult<MemberRange> {
        Ok(MemberRange::Ranks(integer(start)?, integer(stop)?))
    }

    /// Returns the members in the range, in the requested order.
    fn select(&self, sorted: &SortedSet, reverse: bool) -> Vec<Ranked> {
        match self {
            MemberRange::Ranks(start, stop) => {
                let (from, len) = range(*start, *stop, sorted.len());
                let members = sorted.iter().cloned();
                if reverse {
                    members.rev().skip(from).take(len).collect()
                } else {
                    members.skip(from).take(len).collect()
                }
            }
            MemberRange::Scores { min, max } => {
                let members = sorted
                    .at_least(min.0)
                    .skip_while(|ranked| !(min.1 || ranked.score > min.0))
                    .take_while(|ranked| ranked.score < max.0 || max.1 && ranked.score == max.0)
                    .cloned();
                turned(members.collect(), reverse)
            }
            MemberRange::Bytes { min, max } => {
                let above = |member: &[u8]| match min {
                    Edge::First => true,
                    Edge::Last => false,
                    Edge::With(edge) => member >= edge.as_slice(),
                    Edge::Without(edge) => member > edge.as_slice(),
                };
                let below = |member: &[u8]| match max {
                    Edge::First => false,
                    Edge::Last => true,
                    Edge::With(edge) => member <= edge.as_slice(),
                    Edge::Without(edge) => member < edge.as_slice(),
                };
                let members = sorted
                    .iter()
                    .skip_while(|ranked| !above(&ranked.member))
                    .take_while(|ranked| below(&ranked.member))
                    .cloned();
                turned(members.collect(), reverse)
            }
        }
    }
}

fn turned(mut members: Vec<Ranked>, reverse: bool) -> Vec<Ranked> {
    if reverse {
        members.reverse();
    }
    members
}

/// How the range commands differ: the type of their limits and the order.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RangeKind {
    Rank,
    Score,
    Bytes,
    /// The newer commands have options for it.
    Options,
}

struct RangeQuery {
    span: MemberRange,
    reverse: bool,
    offset: i64,
    limit: i64,
    with_scores: bool,
}

impl RangeQuery {
    /// Parses `min max` and the options from argument `at` on.
    fn of(arguments: Argv<'_>, at: usize, by: RangeKind, reverse: bool, stores: bool) -> CommandResult<RangeQuery> {
        let (mut by, mut reverse, says_itself) = (by, reverse, by == RangeKind::Options);
        let (mut offset, mut limit, mut with_scores) = (0, -1, false);
        let mut next = at + 2;
        while next < arguments.len() {
            let option = arguments[next];
            let left = arguments.len() - next - 1;
            if !stores && is(option, "withscores") {
                with_scores = true;
            } else if is(option, "limit") && left >= 2 {
                (offset, limit) = (integer(arguments[next + 1])?, integer(arguments[next + 2])?);
                next += 2;
            } else if says_itself && is(option, "byscore") {
                by = RangeKind::Score;
            } else if says_itself && is(option, "bylex") {
                by = RangeKind::Bytes;
            } else if says_itself && is(option, "rev") {
                reverse = true;
            } else {
                return Err(SYNTAX);
            }
            next += 1;
        }
        let by_rank = matches!(by, RangeKind::Rank | RangeKind::Options);
        if limit != -1 && by_rank {
            return Err(CommandError::of(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if with_scores && by == RangeKind::Bytes {
            return Err(CommandError::of("ERR syntax error, WITHSCORES not supported in combination with BYLEX"));
        }
        let (mut min, mut max) = (arguments[at], arguments[at + 1]);
        if reverse && !by_rank {
            (min, max) = (max, min);
        }
        let span = match by {
            RangeKind::Rank | RangeKind::Options => MemberRange::ranks(min, max)?,
            RangeKind::Score => MemberRange::scores(min, max)?,
            RangeKind::Bytes => MemberRange::bytes(min, max)?,
        };
        Ok(RangeQuery { span, reverse, offset, limit, with_scores })
    }

    fn select(&self, sorted: &SortedSet) -> Vec<Ranked> {
        let members = self.span.select(sorted, self.reverse);
        let Ok(offset) = usize::try_from(self.offset) else { return Vec::new() };
        let limit = usize::try_from(self.limit).unwrap_or(usize::MAX);
        members.into_iter().skip(offset).take(limit).collect()
    }
}

fn write_result(store: &Store, arguments: Argv<'_>, by: RangeKind, reverse: bool, out: &mut Vec<u8>) -> CommandResult {
    let query = RangeQuery::of(arguments, 2, by, reverse, false)?;
    let members = store.sorted(arguments[1])?.map_or_default(|sorted| query.select(sorted));
    write_members(members.iter(), query.with_scores, out);
    Ok(())
}

pub fn zrange(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    write_result(store, arguments, RangeKind::Options, false, out)
}

pub fn zrevrange(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    write_result(store, arguments, RangeKind::Rank, true, out)
}

pub fn zrangebyscore(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    write_result(store, arguments, RangeKind::Score, false, out)
}

pub fn zrevrangebyscore(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    write_result(store, arguments, RangeKind::Score, true, out)
}

pub fn zrangebylex(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    write_result(store, arguments, RangeKind::Bytes, false, out)
}

pub fn zrevrangebylex(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    write_result(store, arguments, RangeKind::Bytes, true, out)
}

pub fn zrangestore(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let query = RangeQuery::of(arguments, 3, RangeKind::Options, false, true)?;
    let members = store.sorted(arguments[2])?.map_or_default(|sorted| query.select(sorted));
    keep(store, arguments[1], members.into_iter().map(|ranked| (ranked.member, ranked.score)).collect(), out);
    Ok(())
}

/// Stores a result and replies with the number of its members.
pub fn keep(store: &mut Store, target: &[u8], sorted: SortedSet, out: &mut Vec<u8>) {
    count(sorted.len(), out);
    if sorted.is_empty() {
        store.remove(target);
    } else {
        store.put(target, Value::Sorted(sorted), None);
    }
}

fn count_span(store: &Store, key: &[u8], span: &MemberRange, out: &mut Vec<u8>) -> CommandResult {
    count(store.sorted(key)?.map_or(0, |sorted| span.select(sorted, false).len()), out);
    Ok(())
}

pub fn zcount(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    count_span(store, arguments[1], &MemberRange::scores(arguments[2], arguments[3])?, out)
}

pub fn zlexcount(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    count_span(store, arguments[1], &MemberRange::bytes(arguments[2], arguments[3])?, out)
}

fn remove_span(store: &mut Store, key: &[u8], span: &MemberRange, out: &mut Vec<u8>) -> CommandResult {
    let Some(sorted) = store.sorted_mut(key)? else { return Ok(count(0, out)) };
    let gone = span.select(sorted, false);
    gone.iter().for_each(|ranked| _ = sorted.remove(&ranked.member));
    count(gone.len(), out);
    if !gone.is_empty() {
        store.changed(key);
        store.drop_if_empty(key);
    }
    Ok(())
}

pub fn zremrangebyrank(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    remove_span(store, arguments[1], &MemberRange::ranks(arguments[2], arguments[3])?, out)
}

pub fn zremrangebyscore(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    remove_span(store, arguments[1], &MemberRange::scores(arguments[2], arguments[3])?, out)
}

pub fn zremrangebylex(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    remove_span(store, arguments[1], &MemberRange::bytes(arguments[2], arguments[3])?, out)
}

#[derive(Clone, Copy)]
enum PopEnd {
    Min,
    Max,
}

/// Removes up to `wanted` members from one end. Returns `None` if there is no set.
fn take(store: &mut Store, key: &[u8], end: PopEnd, wanted: usize) -> CommandResult<Option<Vec<Ranked>>> {
    let Some(sorted) = store.sorted_mut(key)? else { return Ok(None) };
    let mut taken = Vec::new();
    while taken.len() < wanted {
        let next = match end {
            PopEnd::Min => sorted.pop_first(),
            PopEnd::Max => sorted.pop_last(),
        };
        let Some(next) = next else { break };
        taken.push(next);
    }
    if !taken.is_empty() {
        store.changed(key);
        store.drop_if_empty(key);
    }
    Ok(Some(taken))
}

pub fn zpopmin(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    pop(store, arguments, PopEnd::Min, out)
}

pub fn zpopmax(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    pop(store, arguments, PopEnd::Max, out)
}

fn pop(store: &mut Store, arguments: Argv<'_>, end: PopEnd, out: &mut Vec<u8>) -> CommandResult {
    if arguments.len() > 3 {
        return Err(SYNTAX);
    }
    let wanted = arguments.get(2).map(|wanted| positive(wanted)).transpose()?.unwrap_or(1);
    let taken = take(store, arguments[1], end, wanted)?.unwrap_or_default();
    write_members(taken.iter(), true, out);
    Ok(())
}

pub fn bzpopmin(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    wait_to_pop(store, arguments, PopEnd::Min, out)
}

pub fn bzpopmax(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    wait_to_pop(store, arguments, PopEnd::Max, out)
}

fn wait_to_pop(store: &mut Store, arguments: Argv<'_>, end: PopEnd, out: &mut Vec<u8>) -> CommandResult {
    let (timeout, keys) = arguments[1..].split_last().expect("arity");
    let timeout = timeout_millis(timeout)?;
    for key in keys {
        if let Some([ranked]) = take(store, key, end, 1)?.as_deref() {
            encode::array_head(3, out);
            encode::bulk(key, out);
            encode::bulk(&ranked.member, out);
            write_score(ranked.score, out);
            return Ok(());
        }
    }
    store.stall(keys, timeout);
    null_array(out);
    Ok(())
}

pub fn zmpop(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    if pop_many(store, arguments, 1, out)?.is_some() {
        null_array(out);
    }
    Ok(())
}

pub fn bzmpop(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let timeout = timeout_millis(arguments[1])?;
    if let Some(keys) = pop_many(store, arguments, 2, out)? {
        store.stall(keys, timeout);
        null_array(out);
    }
    Ok(())
}

/// Executes `numkeys key… MIN|MAX [COUNT n]` from argument `at` on. Returns the keys if all of them are empty.
fn pop_many<'a>(
    store: &mut Store,
    arguments: Argv<'a>,
    at: usize,
    out: &mut Vec<u8>,
) -> CommandResult<Option<Argv<'a>>> {
    let (keys, at) = counted_keys(arguments, at, CommandError::of("ERR numkeys should be greater than 0"))?;
    let end = match arguments.get(at) {
        Some(word) if is(word, "min") => PopEnd::Min,
        Some(word) if is(word, "max") => PopEnd::Max,
        _ => return Err(SYNTAX),
    };
    let wanted = pop_count(&arguments[at + 1..])?;
    for key in keys {
        if let Some(taken) = take(store, key, end, wanted)? {
            encode::array_head(2, out);
            encode::bulk(key, out);
            encode::array_head(taken.len(), out);
            for ranked in &taken {
                encode::array_head(2, out);
                encode::bulk(&ranked.member, out);
                write_score(ranked.score, out);
            }
            return Ok(None);
        }
    }
    Ok(Some(keys))
}

pub fn zrandmember(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    if arguments.len() == 2 {
        let place = store.random() as u32;
        let member = store.sorted(arguments[1])?.and_then(|sorted| sorted.by_member().near(place));
        bulk_or_null(member.map(|(member, _)| member), out);
        return Ok(());
    }
    let wanted = integer(arguments[2])?;
    let with_scores = match arguments.len() {
        3 => false,
        4 if is(arguments[3], "withscores") => true,
        _ => return Err(SYNTAX),
    };
    if wanted < -i64::MAX / 2 || with_scores && wanted.unsigned_abs() > i64::MAX as u64 / 2 {
        return Err(OUT_OF_RANGE);
    }
    if store.sorted(arguments[1])?.is_none() {
        nothing(Some(wanted), out);
        return Ok(());
    }
    let picked = pick(store, arguments[1], wanted, |store, key| {
        Ok(store.sorted(key)?.map_or_default(|sorted| sorted.iter().cloned().collect()))
    })?;
    write_members(picked.iter(), with_scores, out);
    Ok(())
}

pub fn zscan(store: &mut Store, arguments: Argv<'_>, out: &mut Vec<u8>) -> CommandResult {
    let scan = super::keys::ScanOptions::of(arguments, 2)?;
    let Some(sorted) = store.sorted(arguments[1])? else { return Ok(super::keys::ScanOptions::nothing(out)) };
    scan.walk(sorted.by_member(), out, |member, score, found| {
        found.push(member.to_vec());
        found.push(format_float(*score).into_bytes());
    });
    Ok(())
}
