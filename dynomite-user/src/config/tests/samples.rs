//! The table of options, the reference and the sample files agree.

use std::fs;

use super::{conf, config};
use crate::config::options::{self, OptionKind, OptionRow, Unset};
use crate::config::*;

/// `put` must accept the default and the example of each row, and both ends of each range.
#[test]
fn rows_fit_their_kinds() {
    let names: Vec<_> = options::rows().map(|row| row.name).collect();
    assert!(names.iter().enumerate().all(|(index, name)| !names[..index].contains(name)), "a key has one row");
    let inner = options::rows().filter_map(|row| if let OptionKind::Map(rows) = row.kind { Some(rows) } else { None });
    for row in options::rows().chain(inner.flatten()) {
        let texts = match (row.kind, row.unset) {
            (OptionKind::Map(_) | OptionKind::Obsolete, _) => continue,
            (OptionKind::Count(from, to) | OptionKind::Millis(from, to) | OptionKind::Bytes(from, to), _) => {
                vec![from.to_string(), to.to_string()]
            }
            (OptionKind::Choice(names), _) => names.iter().map(|name| (*name).to_owned()).collect(),
            (OptionKind::Flag, _) => vec!["true".to_owned(), "false".to_owned()],
            (_, Unset::Is(text) | Unset::Usually(text) | Unset::Absent(text) | Unset::Required(text)) => {
                vec![text.to_owned()]
            }
        };
        texts.iter().for_each(|text| put(row, text));
        if let Unset::Is(text) = row.unset {
            put(row, text);
        }
    }
}

fn put(row: &OptionRow, text: &str) {
    let value = row.kind.read(row.name, text).unwrap_or_else(|reason| panic!("{} {text}: {reason:?}", row.name));
    let put = (row.put)(&mut Config::blank("p"), value.expect("not a zero that stands for something else"));
    assert_eq!(put, Ok(()), "{}: {text}", row.name);
}

#[test]
fn the_reference_is_fresh_and_says_the_defaults() {
    let path = conf("reference.yml");
    if std::env::var_os("DYNOMITE_DOCS").is_some_and(|wish| wish == "write") {
        fs::write(&path, reference()).expect("written");
    }
    assert!(fs::read_to_string(&path).expect("conf/reference.yml") == reference(), "conf/reference.yml: see its head");
    let loaded = check(&reference()).unwrap_or_else(|problems| panic!("{problems:?}"));
    let expected = Config { pool: "dyn_o_mite".into(), tokens: vec![Token(0)], ..config("") };
    assert_eq!(loaded.config, expected);
}

/// The samples have no errors and no warnings, and another YAML parser reads the same texts.
#[test]
fn samples_are_valid() {
    let mut count = 0;
    for entry in fs::read_dir(conf("")).expect("conf") {
        let path = entry.expect("entry").path();
        if path.extension().is_none_or(|extension| extension != "yml") {
            continue;
        }
        count += 1;
        let loaded = load(&path).unwrap_or_else(|invalid| panic!("{invalid}"));
        assert_eq!(loaded.warnings, [], "{path:?}");
        let text = fs::read_to_string(&path).expect("read");
        let other: serde_yaml::Value = serde_yaml::from_str(&text).expect("YAML");
        let root = parse::parse(&text).root;
        assert_eq!(plain(&parse::YamlNode::Map(root)), plain_of(&other), "{path:?}");
    }
    assert!(count >= 8, "{count} samples");
}

/// The configurations inside of the sample for Kubernetes are valid, too, and make one cluster.
#[test]
fn the_nodes_of_kubernetes_are_valid() {
    let text = fs::read_to_string(conf("kubernetes.yaml")).expect("read");
    let documents: Vec<serde_yaml::Value> =
        text.split("\n---\n").map(|document| serde_yaml::from_str(document).expect("YAML")).collect();
    let files = documents.iter().find(|document| document["kind"] == "ConfigMap").expect("a ConfigMap")["data"].clone();
    let count = documents.iter().find_map(|document| document["spec"]["replicas"].as_u64()).expect("a StatefulSet");
    let mut racks = std::collections::BTreeSet::new();
    for number in 0..count {
        let file = files[format!("dynomite-{number}.yml")].as_str().expect("a file for each pod");
        let loaded = check(file).unwrap_or_else(|problems| panic!("{problems:?}"));
        assert_eq!((loaded.warnings, loaded.config.seed_provider), (vec![], SeedProvider::Dns));
        racks.insert(loaded.config.rack);
    }
    assert_eq!(racks.len() as u64, count);
}

/// So are those that packages and containers have.
#[test]
fn packaged_configurations_are_valid() {
    let packaging = |name: &str| conf("../packaging").join(name);
    for name in ["debian/dynomite.yml", "container/dynomite.yml"] {
        let loaded = load(&packaging(name)).unwrap_or_else(|invalid| panic!("{invalid}"));
        assert_eq!(loaded.warnings, [], "{name}");
    }
    let compose = fs::read_to_string(packaging("container/compose.yaml")).expect("read");
    let compose: serde_yaml::Value = serde_yaml::from_str(&compose).expect("YAML");
    let files = compose["configs"].as_mapping().expect("configurations");
    assert_eq!(files.len(), 2);
    for (name, file) in files {
        let loaded = check(file["content"].as_str().expect("text")).unwrap_or_else(|problems| panic!("{problems:?}"));
        assert_eq!(loaded.warnings, [], "{name:?}");
    }
}

fn plain(node: &parse::YamlNode) -> String {
    match node {
        parse::YamlNode::Empty | parse::YamlNode::Null => "null".into(),
        parse::YamlNode::Scalar(scalar) => scalar.text.clone(),
        parse::YamlNode::List(list) => format!("[{}]", list.iter().map(plain).collect::<Vec<_>>().join(", ")),
        parse::YamlNode::Map(entries) => {
            let entries: Vec<_> =
                entries.iter().map(|entry| format!("{}: {}", entry.key, plain(&entry.node))).collect();
            format!("{{{}}}", entries.join(", "))
        }
    }
}

fn plain_of(value: &serde_yaml::Value) -> String {
    match value {
        serde_yaml::Value::Null => "null".into(),
        serde_yaml::Value::Bool(flag) => flag.to_string(),
        serde_yaml::Value::Number(number) => number.to_string(),
        serde_yaml::Value::String(text) => text.clone(),
        serde_yaml::Value::Sequence(list) => format!("[{}]", list.iter().map(plain_of).collect::<Vec<_>>().join(", ")),
        serde_yaml::Value::Mapping(map) => {
            let entries: Vec<_> =
                map.iter().map(|(key, value)| format!("{}: {}", plain_of(key), plain_of(value))).collect();
            format!("{{{}}}", entries.join(", "))
        }
        serde_yaml::Value::Tagged(tagged) => plain_of(&tagged.value),
    }
}
