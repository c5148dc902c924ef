//! The manual pages, written from the tables of options and commands. Packages contain them.
//! Owns: troff.

use std::fmt::Write as _;

use dynomite_user::admin::client;
use dynomite_user::config::options::{GROUPS, OptionKind, OptionRow, Unset};

use super::command;

/// Escapes text for troff.
fn plain(text: &str) -> String {
    let text = text.replace('\\', "\\e").replace('-', "\\-");
    if text.starts_with(['.', '\'']) { format!("\\&{text}") } else { text }
}

fn head(name: &str, section: u8, about: &str) -> String {
    let title = name.to_uppercase();
    format!(
        ".TH \"{title}\" \"{section}\" \"\" \"dynomite {}\"\n.SH NAME\n{} \\- {}\n",
        dynomite_base::VERSION,
        plain(name),
        plain(about)
    )
}

fn term(out: &mut String, name: &str, text: &str) {
    let _ = writeln!(out, ".TP\n\\fB{}\\fR\n{}", plain(name), plain(text));
}

fn program() -> String {
    let command = command();
    let mut out = head("dynomite", 1, "a Dynamo layer over Redis and Memcached");
    out.push_str(
        ".SH SYNOPSIS\n\\fBdynomite\\fR [\\fIOPTIONS\\fR] [\\fICOMMAND\\fR]\n.SH DESCRIPTION\n\
         Serves clients of Redis or Memcached from a datastore on the same machine, and replicates what they write to the other \
         nodes of a cluster.\nWithout a command it runs a node until it is told to stop.\n.SH COMMANDS\n",
    );
    for one in command.get_subcommands() {
        term(&mut out, one.get_name(), &one.get_about().map_or_default(ToString::to_string));
    }
    let mut options = Vec::new();
    // Writing to a Vec cannot fail.
    let _ = clap_mangen::Man::new(command).render_options_section(&mut options);
    out.push_str(&String::from_utf8_lossy(&options));
    out.push_str(".SH ADMIN COMMANDS\nEach follows \\fBdynomite admin\\fR.\n");
    let commands = client::help();
    let mut lines = commands.lines();
    while let (Some(words), Some(help)) = (lines.next(), lines.next()) {
        term(&mut out, words, help.trim());
    }
    let _ = writeln!(out, ".PP\n{}", plain(crate::operator::NOTES));
    out.push_str(".SH SIGNALS\n");
    term(&mut out, "SIGTERM, SIGINT, SIGQUIT", "Stop: serve on for drain_seconds, answer what was asked, end.");
    term(&mut out, "SIGHUP", "Open the log file again, and reload the configuration.");
    term(&mut out, "SIGUSR2", "Restart: a new process takes over the listening sockets.");
    term(&mut out, "SIGTTIN, SIGTTOU", "One log level more, one less.");
    out.push_str(".SH ENVIRONMENT\n");
    term(&mut out, "DYNOMITE_ADMIN_TOKEN", "The token for dynomite admin, if it is not in the configuration.");
    out.push_str(".SH FILES\n");
    term(&mut out, "/etc/dynomite/dynomite.yml", "The configuration that the packaged service uses.");
    out.push_str(".SH SEE ALSO\n.BR dynomite.yml (5)\n");
    out
}

fn configuration() -> String {
    let mut out = head("dynomite.yml", 5, "configuration of a Dynomite node");
    out.push_str(
        ".SH DESCRIPTION\nA YAML file with one pool, whose name is free: its keys are described here.\n\
         \\fBdynomite \\-t \\-c\\fR \\fIFILE\\fR checks a file and names every mistake.\n",
    );
    for (title, rows) in GROUPS {
        let _ = writeln!(out, ".SH \"{}\"", plain(&title.to_uppercase()));
        rows.iter().for_each(|row| option(&mut out, row));
    }
    out.push_str(".SH SEE ALSO\n.BR dynomite (1)\n");
    out
}

fn option(out: &mut String, row: &OptionRow) {
    let default = match (row.kind, row.unset) {
        (OptionKind::Obsolete, _) => " Has no effect.".to_owned(),
        (OptionKind::Map(_), _) | (_, Unset::Absent(_)) => String::new(),
        (_, Unset::Is(value) | Unset::Usually(value)) => format!(" Default: {value}"),
        (_, Unset::Required(_)) => " Required.".to_owned(),
    };
    let live = if row.live.is_some() { " A reload takes it over." } else { "" };
    term(out, row.name, &format!("{}{live}{default}", row.help));
    if let OptionKind::Map(rows) = row.kind {
        out.push_str(".RS\n");
        rows.iter().for_each(|row| option(out, row));
        out.push_str(".RE\n");
    }
}

pub struct Page {
    /// Ends with its section.
    pub name: &'static str,
    pub text: fn() -> String,
}

pub const PAGES: &[Page] =
    &[Page { name: "dynomite.1", text: program }, Page { name: "dynomite.yml.5", text: configuration }];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_option_is_in_the_manual() {
        let (program, configuration) = (program(), configuration());
        for option in command().get_arguments().filter_map(clap::Arg::get_long) {
            assert!(program.contains(&plain(&format!("--{option}"))), "{option}");
        }
        for row in GROUPS.iter().flat_map(|(_, rows)| *rows) {
            assert!(configuration.contains(&format!("\\fB{}\\fR\n", plain(row.name))), "{}", row.name);
        }
        // A line that begins with a dot or a quote would be a command of troff.
        for line in [program, configuration].iter().flat_map(|page| page.lines()) {
            let command = line.split(' ').next().unwrap_or_default();
            let is_ours = [".TH", ".SH", ".TP", ".RS", ".RE", ".BR", ".PP", ".ie", ".el"].contains(&command);
            assert!(is_ours || !line.starts_with(['.', '\'']) && !line.is_empty(), "{line}");
        }
    }
}
