//! The ACL commands, and the errors of requests that are denied.
//! Owns: the texts. They are those of Redis 7.0, because clients match on them.

use super::rules::{CATEGORY_NAMES, Denied, Selector, commands_of};
use super::{User, Users, hex};
use crate::commands::Command;
use crate::request::{Decoded, Limits, Request};
use crate::resp::decode::Decoder;
use crate::resp::encode::{self, Version};
use crate::resp::{introspection, learned};

/// Answers a command about users, except for those about the client itself.
pub fn answer(request: &Request<'_>, users: &Users, version: Version, out: &mut Vec<u8>) {
    let argument = |at| request.argument(at).unwrap_or_default();
    match request.command.name {
        "acl cat" => cat(request, out),
        "acl dryrun" => dry_run(request, users, out),
        "acl getuser" => match users.get(argument(2)) {
            Some(user) => get(user, version, out),
            None => encode::null(version, out),
        },
        "acl list" => {
            encode::array_head(users.by_name.len(), out);
            users.by_name.values().for_each(|user| encode::bulk(user.describe().as_bytes(), out));
        }
        "acl users" => {
            encode::array_head(users.by_name.len(), out);
            users.by_name.keys().for_each(|name| encode::bulk(name.as_bytes(), out));
        }
        name => encode::error(&format!("ERR Not served by Dynomite: '{name}'"), out),
    }
}

fn cat(request: &Request<'_>, out: &mut Vec<u8>) {
    let names: Vec<String> = match request.args {
        2 => CATEGORY_NAMES.iter().map(ToString::to_string).collect(),
        3 => {
            let spelled = String::from_utf8_lossy(request.argument(2).unwrap_or_default()).replace(['\r', '\n'], " ");
            let category = spelled.to_ascii_lowercase();
            if !CATEGORY_NAMES.contains(&category.as_str()) {
                return encode::error(&format!("ERR Unknown category '{spelled}'"), out);
            }
            let is_in = |row: &&Command| introspection::categories(row).iter().any(|own| own[1..] == category);
            let learned = learned::rows().filter(is_in);
            let mut names: Vec<String> = commands_of(&category).chain(learned).map(Command::full_name).collect();
            // Some commands have several rows.
            names.sort_unstable();
            names.dedup();
            names
        }
        _ => {
            let spelled = String::from_utf8_lossy(request.argument(1).unwrap_or_default());
            let text = format!("ERR unknown subcommand or wrong number of arguments for '{spelled}'. Try ACL HELP.");
            return encode::error(&text, out);
        }
    };
    encode::array_head(names.len(), out);
    names.iter().for_each(|name| encode::bulk(name.as_bytes(), out));
}

fn get(user: &User, version: Version, out: &mut Vec<u8>) {
    let fields = |selector: &Selector, out: &mut Vec<u8>| {
        let texts = [("commands", selector.commands()), ("keys", selector.keys()), ("channels", selector.channels())];
        for (name, text) in texts {
            encode::bulk(name.as_bytes(), out);
            encode::bulk(text.as_bytes(), out);
        }
    };
    encode::map_head(6, version, out);
    encode::bulk(b"flags", out);
    let flags = user.flags();
    encode::set_head(flags.len(), version, out);
    flags.iter().for_each(|flag| encode::bulk(flag.as_bytes(), out));
    encode::bulk(b"passwords", out);
    encode::array_head(user.passwords.len(), out);
    user.passwords.iter().for_each(|password| encode::bulk(hex(password).as_bytes(), out));
    fields(&user.selectors[0], out);
    encode::bulk(b"selectors", out);
    encode::array_head(user.selectors.len() - 1, out);
    for selector in &user.selectors[1..] {
        encode::map_head(3, version, out);
        fields(selector, out);
    }
}

fn dry_run(request: &Request<'_>, users: &Users, out: &mut Vec<u8>) {
    let shown = |text: &[u8]| String::from_utf8_lossy(text).replace(['\r', '\n'], " ");
    let name = request.argument(2).unwrap_or_default();
    let Some(user) = users.get(name) else {
        return encode::error(&format!("ERR User '{}' not found", shown(name)), out);
    };
    let arguments = request.arguments().skip(3);
    let mut frame = Vec::new();
    encode::array_head(arguments.clone().count(), &mut frame);
    arguments.for_each(|argument| encode::bulk(argument, &mut frame));
    let (mut decoder, limits) = (Decoder::default(), Limits::default());
    match decoder.decode(&frame, &limits) {
        Decoded::Request { request, .. } => match user.check(&request) {
            // Redis refuses such an option only when it sorts.
            Ok(()) | Err(Denied::Sort(_)) => encode::status("OK", out),
            Err(denied) => {
                let what = match denied {
                    Denied::Key(key, _) => format!("access the '{}' key", shown(key)),
                    Denied::Channel(channel, _) => format!("access the '{}' channel", shown(channel)),
                    _ => format!("run the '{}' command", request.command.full_name()),
                };
                encode::bulk(format!("This user has no permissions to {what}").as_bytes(), out);
            }
        },
        Decoded::Refused { error, .. } if error.starts_with(b"-ERR wrong number") => out.extend_from_slice(&error),
        _ => {
            let command = request.argument(3).unwrap_or_default();
            encode::error(&format!("ERR Command '{}' not found", shown(command)), out);
        }
    }
}

/// Writes the error for a request that its user may not send.
pub fn denied(denied: &Denied<'_>, out: &mut Vec<u8>) {
    const NOPERM: &str = "NOPERM this user has no permissions to";
    let text = match denied {
        Denied::Command(command) => format!("{NOPERM} run the '{}' command", command.full_name()),
        Denied::Key(..) => format!("{NOPERM} access one of the keys used as arguments"),
        Denied::Channel(..) => format!("{NOPERM} access one of the channels used as arguments"),
        Denied::Sort(option) => format!("ERR {option} option of SORT denied due to insufficient ACL permissions."),
        Denied::Script => {
            "NOPERM Dynomite: the datastore runs scripts with all rights, so that only users with all rights may \
                           run them (see acl_scripts)"
                .to_owned()
        }
    };
    encode::error(&text, out);
}
