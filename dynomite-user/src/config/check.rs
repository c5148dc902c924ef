//! Converts keys and texts to a `Config`, or to the list of all errors.
//! Owns: required options, duplicate options, and conflicts between options.

use std::collections::{BTreeMap, BTreeSet};

use dynomite_base::{ConfiguredAddress, ValueError};
use dynomite_protocol::{Database, Protocol};
use dynomite_ring::{HashKind, HashTag};

use super::options::{self, OptionKind, OptionRow, Unset};
use super::parse::variables::{self, LITERAL_TAG};
use super::parse::{self, Scalar, YamlEntry, YamlNode};
use super::problem::Problem;
use super::{
    Config, GuardMode, HotKeysMode, INSTALLATION, LoadedConfig, Replication, Xdp, encryption, nodes, old_options,
    secrets, settings, users,
};

/// Options for which `null` is refused, because it may be meant as a text. Leaving one of these unset instead would
/// remove a password or move the node to another place in the ring.
const NULL_IS_AMBIGUOUS: [&str; 4] = ["requirepass", "admin_token", "datacenter", "rack"];

/// Checks the text of a configuration for commands that start no node. A secret whose environment variable is not set is no
/// error for them, and stays unset.
pub fn check(text: &str) -> Result<LoadedConfig, Vec<Problem>> {
    let (loaded, problems) = examine_with(Checker::default(), text);
    if problems.is_empty() { Ok(loaded) } else { Err(problems) }
}

/// Returns the valid part of a configuration, with defaults for everything else, and all errors.
pub fn examine(text: &str) -> (LoadedConfig, Vec<Problem>) {
    examine_with(Checker { needs_secrets: true, ..Checker::default() }, text)
}

fn examine_with(mut checker: Checker, text: &str) -> (LoadedConfig, Vec<Problem>) {
    let mut parsed = parse::parse(text);
    checker.problems = parsed.problems;
    let mut pools = parsed.root.iter_mut();
    let config = pools.next().map(|pool| checker.pool(pool, parsed.complete));
    for other in pools {
        checker.problem(other.line, format!("a second pool, '{}': one file is one node", other.key));
    }
    if config.is_none() && checker.problems.is_empty() {
        checker.problems.push(Problem::of_file("there is no pool: a name, then its keys".to_owned()));
    }
    checker.problems.sort_by_key(|problem| problem.line.unwrap_or(usize::MAX));
    let mut config = config.unwrap_or_else(|| Config::blank(""));
    config.installation =
        text.lines().find_map(|line| Some(line.trim_start().strip_prefix(INSTALLATION)?.trim().to_owned()));
    let texts = parsed.root.first().map_or_default(|pool| settings::texts(&pool.node));
    let overridden = BTreeMap::new();
    (LoadedConfig { config, warnings: checker.warnings, given: checker.lines, texts, overridden }, checker.problems)
}

#[derive(Default)]
struct Checker {
    problems: Vec<Problem>,
    warnings: Vec<Problem>,
    /// The line in which each option was first set.
    lines: BTreeMap<&'static str, usize>,
    /// Options that have a value.
    filled: BTreeSet<&'static str>,
    needs_secrets: bool,
}

impl Checker {
    fn problem(&mut self, line: usize, text: String) {
        self.problems.push(Problem::at(line, text));
    }

    fn warn(&mut self, line: usize, text: String) {
        self.warnings.push(Problem::at(line, text));
    }

    fn refused(&mut self, line: usize, key: &str, reason: ValueError) {
        self.problem(
            line,
            match reason {
                ValueError::Of(text) => format!("directive \"{key}\" {text}"),
                ValueError::Whole(text) => text,
            },
        );
    }

    fn pool(&mut self, pool: &mut YamlEntry, complete: bool) -> Config {
        let mut config = Config::blank(&pool.key);
        put_defaults(options::rows(), &mut config);
        old_options::migrate(&mut pool.node, &mut self.problems, &mut self.warnings);
        match &mut pool.node {
            YamlNode::Map(entries) => self.entries(entries, &mut config, OptionTable::Pool),
            YamlNode::Empty if !complete => {}
            _ => self.problem(pool.line, format!("pool '{}' must have its keys below it", pool.key)),
        }
        // After a syntax error, options may be missing only because they were not read.
        if complete {
            self.missing(&pool.key);
        }
        self.together(&mut config);
        config
    }

    fn entries(&mut self, entries: &mut [YamlEntry], config: &mut Config, table: OptionTable) {
        let mut seen = BTreeSet::new();
        for entry in entries {
            let Some(row) = table.row(&entry.key) else {
                let text = format!("directive \"{}\" is unknown{}", entry.key, table.hint(&entry.key));
                self.problem(entry.line, text);
                continue;
            };
            if !seen.insert(row.name) {
                self.refused(entry.line, row.name, ValueError::of("is a duplicate"));
                continue;
            }
            if entry.node == YamlNode::Null && !NULL_IS_AMBIGUOUS.contains(&row.name) {
                continue;
            }
            if let OptionTable::Pool = table {
                self.lines.insert(row.name, entry.line);
            }
            self.entry(entry, row, config);
        }
    }

    fn entry(&mut self, entry: &mut YamlEntry, row: &'static OptionRow, config: &mut Config) {
        match (row.kind, &mut entry.node) {
            (OptionKind::Obsolete, _) => {
                self.warn(entry.line, format!("directive \"{}\" has no effect: {}", row.name, row.help));
            }
            (OptionKind::Map(_), YamlNode::Map(entries)) => self.entries(entries, config, OptionTable::Inside(row)),
            (OptionKind::Map(_), YamlNode::Empty) => {}
            (OptionKind::Map(_), _) => {
                self.refused(entry.line, row.name, ValueError::of("must have its keys below it"));
            }
            (kind, YamlNode::Empty) if kind.is_list() => {}
            (_, YamlNode::Empty) => {
                self.refused(entry.line, row.name, ValueError::of("has an invalid value: it is empty"));
            }
            (_, YamlNode::Null) => {
                let text =
                    "is null: remove the line to leave it unset, or write the value in quotes if it is meant as text";
                self.refused(entry.line, row.name, ValueError::of(text));
            }
            (_, YamlNode::Scalar(scalar)) => self.scalar(scalar, row, config),
            (kind, YamlNode::List(list)) => {
                if !kind.is_list() && list.len() > 1 {
                    return self.refused(entry.line, row.name, ValueError::of("is a duplicate"));
                }
                if let (OptionKind::Datastores, [_, second, ..]) = (kind, list.as_slice()) {
                    let line = if let YamlNode::Scalar(scalar) = second { scalar.line } else { entry.line };
                    self.filled.insert(row.name);
                    return self.refused(line, row.name, ValueError::of("has more than one datastore: a node has one"));
                }
                for node in list {
                    match node {
                        YamlNode::Scalar(scalar) => self.scalar(scalar, row, config),
                        _ => self.refused(
                            entry.line,
                            row.name,
                            ValueError::of("has an invalid value: a list of plain values"),
                        ),
                    }
                }
            }
            (_, YamlNode::Map(_)) => {
                self.refused(entry.line, row.name, ValueError::of("has an invalid mapping \"key:\""));
            }
        }
    }

    /// Leaves the expanded text in `scalar`: that is the value which `settings` shows and compares.
    fn scalar(&mut self, scalar: &mut Scalar, row: &'static OptionRow, config: &mut Config) {
        self.filled.insert(row.name);
        let written = scalar.text.clone();
        if !scalar.is_literal
            && let Err(why) = self.expand(scalar, row)
        {
            if self.needs_secrets || !matches!(row.kind, OptionKind::Secret) {
                let why = format!("{why}; to use the text as it is, write {LITERAL_TAG} before it");
                self.refused(scalar.line, row.name, ValueError::Of(why));
            }
            return;
        }
        // A variable may give any secret.
        let text = if matches!(row.kind, OptionKind::Secret) { &written } else { &scalar.text };
        if let Some(marks) = row.kind.stray_marks(text).filter(|_| !scalar.is_literal) {
            let why = format!(
                "has {marks} as a part of its value: remove them, or write {LITERAL_TAG} before it to keep them"
            );
            return self.refused(scalar.line, row.name, ValueError::Of(why));
        }
        let elements = row.kind.elements(&scalar.text);
        if elements.is_empty() {
            return self.refused(scalar.line, row.name, ValueError::of("has an invalid value: it is empty"));
        }
        let seeds = config.seeds.len();
        elements.into_iter().for_each(|text| self.value(text, scalar.line, row, config));
        config.seeds[seeds..].iter_mut().for_each(|seed| seed.line = scalar.line);
    }

    fn expand(&mut self, scalar: &mut Scalar, row: &OptionRow) -> Result<(), String> {
        let is_secret = matches!(row.kind, OptionKind::Secret);
        if is_secret && variables::is_ambiguous_secret(&scalar.text) {
            let text = format!(
                "directive \"{}\" contains ${{…}} and is used as it is written, because only a whole secret can be an \
                 environment variable; if that is meant, write {LITERAL_TAG} before it",
                row.name
            );
            self.warn(scalar.line, text);
        }
        let expand = if is_secret { variables::expand_secret } else { variables::expand };
        scalar.text = expand(&scalar.text, &variables::of_process)?;
        Ok(())
    }

    fn value(&mut self, text: &str, line: usize, row: &'static OptionRow, config: &mut Config) {
        match row.kind.read(row.name, text) {
            Ok(Some(value)) => {
                if let Err(reason) = (row.put)(config, value) {
                    self.refused(line, row.name, reason);
                }
            }
            Ok(None) => {
                if let Unset::Is(default) | Unset::Usually(default) = row.unset {
                    self.warn(line, format!("directive \"{}\": 0 stands for the default, {default}", row.name));
                }
            }
            Err(reason) => self.refused(line, row.name, reason),
        }
    }

    fn missing(&mut self, pool: &str) {
        for row in options::rows() {
            // An empty value was already reported, an empty list was not.
            let said = self.filled.contains(row.name) || (self.lines.contains_key(row.name) && !row.kind.is_list());
            if said || !matches!(row.unset, Unset::Required(_)) {
                continue;
            }
            self.problems.push(Problem::of_file(match row.kind {
                OptionKind::Datastores => format!("pool '{pool}' has no datastores"),
                _ => format!("directive \"{}:\" is missing", row.name),
            }));
        }
    }

    /// Checks that involve several options.
    fn together(&mut self, config: &mut Config) {
        let line = |key: &str| self.lines.get(key).copied();
        let mut problems = Vec::new();
        let mut warnings = Vec::new();
        nodes::listeners(config, &line, &mut problems);
        if let (Some(count @ 2..), Some(at)) = (config.databases, line("databases"))
            && config.database + u32::from(count) > Database::COUNT_MAX.into()
        {
            let why = "directive \"databases\" reaches database 15, which the log needs: lower it, or \"database\"";
            problems.push(Problem::at(at, why.to_owned()));
        }
        let mut tokens = config.tokens.clone();
        tokens.sort_unstable();
        if let (Some(twice), Some(at)) = (tokens.windows(2).find(|pair| pair[0] == pair[1]), line("tokens")) {
            problems.push(Problem::at(at, format!("directive \"tokens\" has {} twice", twice[0].0)));
        }
        if let (true, Some(at)) = (config.tokens.len() > 1, line("tokens")) {
            warnings
                .push(Problem::at(at, "directive \"tokens\" has several: C nodes cannot join this cluster".to_owned()));
        }
        nodes::seeds(config, &mut problems, &mut warnings);
        nodes::places(config, &line, &mut warnings);
        problems.extend(encryption::check(config, &line, &mut warnings));
        if let (true, Some(at)) = (config.fill_empty_datastore, line("fill_empty_datastore"))
            && (config.protocol == Protocol::Memcache && config.replication == Replication::Plain
                || !config.enable_gossip)
        {
            let text = "directive \"fill_empty_datastore\" has no effect without Redis and \"enable_gossip: true\"";
            warnings.push(Problem::at(at, text.to_owned()));
        }
        if config.replication == Replication::Log {
            let warn = |key| Some(Problem::at(line(key)?, format!("directive \"{key}\" has no effect with the log")));
            warnings.extend(["hints_bytes_max", "hints_age_max", "compare_percent"].into_iter().filter_map(warn));
        }
        if let Some(advertise) = config.advertise.as_mut().filter(|advertise| advertise.port == 0) {
            advertise.port = config.dyn_listen.port;
        }
        if let (Some(clients), ConfiguredAddress::Tcp(listen)) = (config.advertise_clients.as_mut(), &config.listen)
            && clients.port == 0
        {
            clients.port = listen.port;
        }
        nodes::provider(config, &line, &mut problems, &mut warnings);
        if let (GuardMode::Enforce, Some(at)) = (config.kernel.guard, line("kernel")) {
            let reasons = [
                (config.kernel.interfaces.is_empty(), "without \"interface\""),
                (config.kernel.xdp == Xdp::Off, "with \"xdp: off\""),
            ];
            for (_, why) in reasons.into_iter().filter(|(is_so, _)| *is_so) {
                warnings.push(Problem::at(at, format!("directive \"guard\" has no effect {why}")));
            }
        }
        if let (HotKeysMode::Auto, Protocol::Memcache, Some(at)) =
            (config.hot_keys.mode, config.protocol, line("hot_keys"))
        {
            let text = "directive \"hot_keys\" has no effect with memcached, which does not report changed keys";
            warnings.push(Problem::at(at, text.to_owned()));
        }
        if config.hot_keys.value_max > config.hot_keys.memory {
            let text = "directive \"value_max\" must not be larger than \"memory\"";
            problems.push(Problem { line: line("hot_keys"), text: text.to_owned() });
        }
        if let (HashKind::Murmur3, Some(at)) = (config.partitioner.hash, line("hash"))
            && nodes::shares_a_rack(config)
        {
            let text = "directive \"hash\": murmur3 sends every key of a rack to its smallest token in C Dynomite, and to its owner \
                        here: do not mix the two, nor expect to find what C nodes have written; murmur is the same in both";
            warnings.push(Problem::at(at, text.to_owned()));
        }
        if config.partitioner.hash == HashKind::RedisCluster {
            if !config.partitioner.prefixes.is_empty() {
                let text = "directive \"hash_prefixes\" cannot be used with \"hash: redis_cluster\"";
                problems.push(Problem { line: line("hash_prefixes"), text: text.to_owned() });
            }
            // The clients do the same.
            let tag = HashTag { open: b'{', close: b'}' };
            if *config.partitioner.tag.get_or_insert(tag) != tag {
                let text = "directive \"hash_tag\" must be \"{}\" with \"hash: redis_cluster\"";
                problems.push(Problem { line: line("hash_tag"), text: text.to_owned() });
            }
        } else if let Some(at) = line("advertise_clients") {
            let text = "directive \"advertise_clients\" has no effect without \"hash: redis_cluster\"";
            warnings.push(Problem::at(at, text.to_owned()));
        }
        if config.cluster_redirects && config.partitioner.hash != HashKind::RedisCluster {
            let text = "directive \"cluster_redirects\" needs \"hash: redis_cluster\"";
            problems.push(Problem { line: line("cluster_redirects"), text: text.to_owned() });
        }
        secrets::check(config, &line, &mut problems);
        users::check(config, &line, &mut problems);
        self.problems.append(&mut problems);
        self.warnings.append(&mut warnings);
        self.warnings.sort_by_key(|warning| warning.line);
    }
}

fn put_defaults(rows: impl Iterator<Item = &'static OptionRow>, config: &mut Config) {
    for row in rows {
        if let OptionKind::Map(inner) = row.kind {
            put_defaults(inner.iter(), config);
        }
        if let (Unset::Is(text), Ok(Some(value))) = (row.unset, row.kind.read(row.name, default_text(row))) {
            let put = (row.put)(config, value);
            debug_assert!(put.is_ok(), "the default of {} is '{text}': {put:?}", row.name);
        }
    }
}

fn default_text(row: &OptionRow) -> &'static str {
    match row.unset {
        Unset::Is(text) | Unset::Usually(text) | Unset::Absent(text) | Unset::Required(text) => text,
    }
}

/// Names that other programs and older documents use for our options and that are too different to be found by their
/// spelling.
const OTHER_NAMES: &[(&str, &str)] = &[
    ("dc", "datacenter"),
    ("password", "requirepass"),
    ("redis", "data_store"),
    ("redis_auth", "requirepass"),
    ("redis_requirepass", "requirepass"),
    ("seeds", "dyn_seeds"),
];

/// The options among which a similar name is searched.
#[derive(Clone, Copy)]
enum OptionTable {
    Pool,
    /// The options inside of this one.
    Inside(&'static OptionRow),
}

impl OptionTable {
    fn rows(self) -> Vec<&'static OptionRow> {
        match self {
            OptionTable::Pool => options::rows().collect(),
            OptionTable::Inside(row) => match row.kind {
                OptionKind::Map(rows) => rows.iter().collect(),
                _ => Vec::new(),
            },
        }
    }

    fn row(self, name: &str) -> Option<&'static OptionRow> {
        self.rows().into_iter().find(|row| row.name == name)
    }

    /// Suggests the option that an unknown name may stand for.
    fn hint(self, name: &str) -> String {
        if let OptionTable::Inside(row) = self
            && OptionTable::Pool.row(name).is_some()
        {
            return format!("; it belongs outside \"{}:\"", row.name);
        }
        if let Some(row) = options::rows().find(|row| OptionTable::Inside(row).row(name).is_some()) {
            return format!("; it belongs inside \"{}:\"", row.name);
        }
        let plain = name.to_ascii_lowercase().replace('-', "_");
        if let (OptionTable::Pool, Some((_, known))) = (self, OTHER_NAMES.iter().find(|(other, _)| *other == plain)) {
            return format!("; it is \"{known}\" here");
        }
        let nearest = self.rows().iter().map(|row| (strsim::damerau_levenshtein(&plain, row.name), row.name)).min();
        match nearest {
            Some((distance, known)) if distance <= 2.max(name.len() / 3) => {
                format!("; the nearest known key is \"{known}\"")
            }
            _ => String::new(),
        }
    }
}
