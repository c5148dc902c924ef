//! Applies the table of old options (`dynomite_stored::options`) to a parsed pool, before today's table sees its keys.

use dynomite_stored::options::{Change, OldOption, conflict, turned_on};

use super::options::{OptionKind, OptionValue};
use super::parse::{YamlNode, variables};
use super::problem::Problem;

/// Renames and drops the old options of a pool, each with a warning. An option that has both its names is a problem,
/// and so is a flag that turns on a feature that no longer exists.
pub fn migrate(pool: &mut YamlNode, problems: &mut Vec<Problem>, warnings: &mut Vec<Problem>) {
    migrate_below(pool, "", problems, warnings);
}

/// `prefix` is empty, or the name of the map with a dot.
fn migrate_below(node: &mut YamlNode, prefix: &str, problems: &mut Vec<Problem>, warnings: &mut Vec<Problem>) {
    let YamlNode::Map(entries) = node else { return };
    let keys: Vec<String> = entries.iter().map(|entry| entry.key.clone()).collect();
    entries.retain_mut(|entry| {
        let name = format!("{prefix}{}", entry.key);
        // A key with a dot is unknown: only the table joins names in that way.
        let Some(old) = OldOption::find(&name).filter(|_| !entry.key.contains('.')) else {
            migrate_below(&mut entry.node, &format!("{name}."), problems, warnings);
            return true;
        };
        if let Change::Renamed(new) = old.change {
            new.strip_prefix(prefix).unwrap_or(new).clone_into(&mut entry.key);
            if keys.contains(&entry.key) {
                problems.push(Problem::at(entry.line, conflict(old.name, new)));
                return false;
            }
        }
        if let Change::DroppedIfOff { steps, .. } = old.change
            && !is_off(&entry.node)
        {
            problems.push(Problem::at(entry.line, turned_on(old.name, steps)));
            return false;
        }
        warnings.push(Problem::at(entry.line, old.warning()));
        matches!(old.change, Change::Renamed(_))
    });
}

/// Returns true if the value of a flag is unset, or one of the spellings of `false`.
fn is_off(value: &YamlNode) -> bool {
    match value {
        YamlNode::Empty | YamlNode::Null => true,
        YamlNode::Scalar(scalar) => variables::expand(&scalar.text, &variables::of_process)
            .is_ok_and(|text| matches!(OptionKind::Flag.read("", &text), Ok(Some(OptionValue::Flag(false))))),
        YamlNode::List(list) => list.iter().all(is_off),
        YamlNode::Map(_) => false,
    }
}
