//! The file `manifest.json` of a backup.

use serde_json::Value;

/// Adds the fields that a manifest of an earlier release lacks. Such a cluster has served one database.
pub fn migrate(manifest: &mut Value) {
    if let Some(fields) = manifest.as_object_mut() {
        fields.entry("databases").or_insert(1.into());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_missing_number_of_databases_becomes_one() {
        for (mut manifest, wanted) in [(json!({}), 1), (json!({ "databases": 16 }), 16)] {
            migrate(&mut manifest);
            assert_eq!(manifest, json!({ "databases": wanted }));
        }
    }
}
