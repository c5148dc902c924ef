//! The file `cluster.json`, in which `init` keeps the plan of a cluster.

use std::collections::BTreeMap;

use serde_json::Value;

/// Adds the fields that a plan of the releases up to 0.3.0 lacks. Those created an admin token only together with a
/// password, and let a host listen only at the address of its name.
pub fn migrate(plan: &mut Value) {
    if let Some(fields) = plan.as_object_mut() {
        fields.entry("admin_token").or_insert(false.into());
        fields.entry("bind").or_insert("name".into());
    }
}

/// Returns the cluster's hash prefix if that looks like a list. Release 0.2.0 wrote `--set hash_prefixes=[…]` into the nodes'
/// files as one prefix, and later releases write it as a list, from the same text in the plan.
/// `of_nodes` returns the prefixes in a node's file, or `None` if the nodes' files are deleted.
pub fn literal_prefix(
    options: &BTreeMap<String, String>,
    has_memcached: bool,
    of_nodes: impl FnOnce() -> Option<Vec<String>>,
) -> Option<String> {
    let value = options.get("hash_prefixes")?;
    let prefixes = match of_nodes() {
        Some(prefixes) => prefixes,
        // Later releases give each Redis cluster `strict_script_keys`.
        None if has_memcached || options.contains_key("strict_script_keys") => return None,
        None if value.starts_with("[\"[") => serde_json::from_str(value).ok()?,
        None => vec![value.clone()],
    };
    prefixes.into_iter().find(|prefix| prefix.starts_with('['))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_missing_fields_get_their_former_meaning() {
        let current = json!({ "admin_token": true, "bind": "ipv4" });
        let old = (json!({}), json!({ "admin_token": false, "bind": "name" }));
        for (mut plan, wanted) in [old, (current.clone(), current)] {
            migrate(&mut plan);
            assert_eq!(plan, wanted);
        }
    }
}
