//! A key's value, and the changes that writes make to it.

use std::fmt;

use super::{Deadline, Key};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Type {
    Text,
    Hash,
    Set,
    Sorted,
    List,
    Stream,
}

/// The items are fields with values, members with scores, or elements without a value. A string is one item without a name.
/// Lists and streams keep their order, and the other types are sorted by name.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Value {
    pub kind: Type,
    pub items: Vec<(String, String)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The new value, and its time to live.
    Overwrite(Option<Value>, Option<u64>),
    Deadline(Option<u64>),
    Update(Type, Update),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Update {
    Put(String, String),
    Add(String, i64),
    Append(String),
    Remove(String),
    /// A pop whose reply is unknown.
    RemoveAny,
    PushFront(String),
    PushBack(String),
    KeepLast(usize),
}

impl Value {
    /// Reads the reply of GET, HGETALL, SMEMBERS, ZRANGE with scores or LRANGE, or the values of a stream's entries.
    pub fn read(kind: Type, words: &[String]) -> Option<Value> {
        let mut items: Vec<(String, String)> = match kind {
            Type::Text => words.iter().map(|word| (String::new(), word.clone())).collect(),
            Type::Hash | Type::Sorted => words.as_chunks().0.iter().map(|pair: &[_; 2]| pair.clone().into()).collect(),
            Type::Set | Type::List | Type::Stream => words.iter().map(|word| (word.clone(), String::new())).collect(),
        };
        if !matches!(kind, Type::List | Type::Stream) {
            items.sort_unstable();
        }
        (!items.is_empty()).then_some(Value { kind, items })
    }

    /// The inverse of `read`.
    pub fn words(&self) -> Vec<String> {
        self.items.iter().flat_map(|(name, value)| [name, value]).filter(|word| !word.is_empty()).cloned().collect()
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.items.iter().find(|(one, _)| one == name).map(|(_, value)| value.as_str())
    }

    fn item(&mut self, name: &str) -> &mut String {
        let at = self.items.partition_point(|(one, _)| one.as_str() < name);
        if self.items.get(at).is_none_or(|(one, _)| one != name) {
            self.items.insert(at, (name.to_owned(), String::new()));
        }
        &mut self.items[at].1
    }
}

impl fmt::Display for Value {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:?} {}", self.kind, self.words().join(" "))
    }
}

impl Key {
    /// Makes a change of the request `source`. An update of a key of another type fails. `RemoveAny` removes nothing.
    pub(super) fn apply(&mut self, change: &Change, source: usize) {
        let deadline = |millis: &Option<u64>| millis.map(|millis| Deadline { source, millis });
        match change {
            Change::Overwrite(value, millis) => *self = Key { value: value.clone(), deadline: deadline(millis) },
            Change::Deadline(millis) => self.deadline = deadline(millis),
            Change::Update(kind, update) => {
                let value = self.value.get_or_insert_with(|| Value { kind: *kind, items: Vec::new() });
                if value.kind == *kind {
                    update.apply(value);
                }
            }
        }
        if self.value.as_ref().is_none_or(|value| value.items.is_empty()) {
            *self = Key::default();
        }
    }
}

impl Update {
    fn apply(&self, value: &mut Value) {
        match self {
            Update::Put(name, new) => *value.item(name) = new.clone(),
            Update::Add(name, amount) => {
                let item = value.item(name);
                *item = (item.parse().unwrap_or(0) + amount).to_string();
            }
            Update::Append(text) => value.item("").push_str(text),
            Update::Remove(name) => {
                let at = value.items.iter().position(|(one, _)| one == name);
                at.into_iter().for_each(|at| _ = value.items.remove(at));
            }
            Update::RemoveAny => {}
            Update::PushFront(name) => value.items.insert(0, (name.clone(), String::new())),
            Update::PushBack(name) => value.items.push((name.clone(), String::new())),
            Update::KeepLast(count) => _ = value.items.drain(..value.items.len().saturating_sub(*count)),
        }
    }
}

impl Change {
    /// Returns true if the conflict rules order two concurrent changes by their stamps. Other changes count once, in some order.
    /// A deadline that comes after one with a later stamp changes nothing.
    pub fn is_ordered_with(&self, other: &Change) -> bool {
        match (self, other) {
            (Change::Overwrite(..), _) | (_, Change::Overwrite(..)) => true,
            (Change::Update(_, Update::Add(..)), Change::Update(_, Update::Add(..))) => false,
            _ => self.element().is_some() && self.element() == other.element(),
        }
    }

    pub fn pushed(&self) -> Option<&String> {
        match self {
            Change::Update(_, Update::PushFront(name) | Update::PushBack(name)) => Some(name),
            _ => None,
        }
    }

    /// Returns the field or member for which the later stamp wins.
    fn element(&self) -> Option<(Type, &str)> {
        match self {
            Change::Update(
                kind @ (Type::Hash | Type::Set | Type::Sorted),
                Update::Put(name, _) | Update::Remove(name),
            )
            | Change::Update(kind @ Type::Hash, Update::Add(name, _)) => Some((*kind, name)),
            _ => None,
        }
    }

    /// Returns the time to live with which the change leaves a key, unless it keeps the key's deadline.
    pub fn time_to_live(&self) -> Option<Option<u64>> {
        match self {
            Change::Overwrite(_, millis) | Change::Deadline(millis) => Some(*millis),
            Change::Update(..) => None,
        }
    }
}
