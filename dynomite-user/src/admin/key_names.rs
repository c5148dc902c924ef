//! Keeps the names of keys from visitors of the stats port who may not change the node. A name may be a credential, such as
//! the id of a session. Lists of keys are refused, and the other documents are served without the names.

use dynomite_base::stats::render::{Section, StatValue};

use super::Admin;
use super::request::HttpRequest;
use super::routes::AccessDenial;

pub const HIDDEN: &str = "(hidden without the admin token)";

/// The texts of `/info` and `/metrics` that have names of keys, or parts of those.
const ENTRIES: [&str; 5] =
    ["unmerged_keys", "unmerged_deletions", "skipped_entries_key", "double_pops_key", "foreign_script_prefixes"];

pub fn require(request: &HttpRequest) -> Result<(), AccessDenial> {
    if request.hides_key_names { Err(AccessDenial::KeyNames) } else { Ok(()) }
}

/// Returns the node's sections as this request may see them.
pub fn sections_for(admin: &Admin, request: &HttpRequest) -> Vec<Section> {
    let mut sections = admin.sections();
    if request.hides_key_names {
        for entry in sections.iter_mut().flat_map(|section| &mut section.entries) {
            if let StatValue::Text(text) = &mut entry.value
                && !text.is_empty()
                && ENTRIES.contains(&entry.name)
            {
                HIDDEN.clone_into(text);
            }
        }
    }
    sections
}
