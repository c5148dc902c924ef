//! Parses YAML into keys and texts, with their lines.
//! Owns: the grammar. Values stay texts (`'00'` has two characters, `true` has four): `options` interprets them. Knows
//! nothing of: which options exist.
//!
//! Based on parser events instead of serde: errors have line numbers, all of them are reported at once, and everything
//! before a syntax error is still checked. A deserializer stops at the first error and keeps no lines. serde_yaml
//! can also resolve an alias to the wrong value, without an error, if two anchors have one name.

mod references;
pub mod variables;

use saphyr_parser::{Event, Parser, ScalarStyle, Span};

use super::problem::Problem;
use references::Anchors;
use variables::LITERAL_TAG;

/// No option is nested deeper. Limits the memory that a file can use.
const DEPTH_MAX: usize = 8;
/// The tags of YAML that leave a value as it is written.
const CORE_TAGS: [&str; 8] = ["str", "int", "float", "bool", "null", "seq", "map", "merge"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct YamlEntry {
    pub key: String,
    pub line: usize,
    pub node: YamlNode,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum YamlNode {
    /// The key has no value.
    Empty,
    /// `null` or `~`, without quotes.
    Null,
    Scalar(Scalar),
    List(Vec<YamlNode>),
    Map(Vec<YamlEntry>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scalar {
    pub text: String,
    pub line: usize,
    /// It has the tag `!literal`: `${NAME}` in it is not expanded.
    pub is_literal: bool,
}

/// The parsed part of a file, whether it is complete, and the syntax errors.
#[derive(Debug, Default)]
pub struct Parsed {
    pub root: Vec<YamlEntry>,
    pub complete: bool,
    pub problems: Vec<Problem>,
}

pub fn parse(text: &str) -> Parsed {
    let mut reader = YamlReader::default();
    let mut parsed = Parsed { complete: true, ..Parsed::default() };
    // The parser stops at a NUL character and would silently ignore everything after it.
    if let Some(at) = text.find('\0') {
        let line = text[..at].matches('\n').count() + 1;
        parsed.problems.push(Problem::at(line, "this is not YAML: a NUL byte".to_owned()));
        return Parsed { complete: false, ..parsed };
    }
    for event in Parser::new_from_str(text) {
        match event {
            Ok((event, span)) => {
                if let Err(problem) = reader.take(event, span) {
                    parsed.problems.push(problem);
                    parsed.complete = false;
                    break;
                }
            }
            Err(error) => {
                let line = error.marker().line();
                let hint = hint(text, line).unwrap_or_default();
                parsed.problems.push(Problem::at(line, format!("this is not YAML: {}{hint}", error.info())));
                parsed.complete = false;
                break;
            }
        }
    }
    while reader.open.pop().is_some_and(|level| reader.close(level).is_ok()) {}
    if parsed.complete && reader.documents != 1 {
        let found = format!("must contain only 1 document; found {} documents", reader.documents);
        parsed.problems.push(Problem::of_file(found));
    }
    match reader.root {
        Some(YamlNode::Map(mut entries)) => {
            reader.anchors.remove_templates(&mut entries);
            parsed.root = entries;
        }
        Some(_) => parsed.problems.push(Problem::of_file("must be a mapping: the pool's name, then its keys".into())),
        None => {}
    }
    parsed
}

/// Looks for the usual causes of a syntax error in its line and the one before.
fn hint(text: &str, line: usize) -> Option<String> {
    text.lines().take(line).skip(line.saturating_sub(2)).find_map(|line| {
        if line.trim_start_matches(' ').starts_with('\t') {
            return Some("; indent with blanks, not with tabs".to_owned());
        }
        if line.contains('\u{a0}') {
            return Some("; replace the no-break space (U+00A0) in this line or the one before by a blank".to_owned());
        }
        let value = line.split_once(": ").or(line.split_once("- "))?.1;
        let value = value.split(" #").next().unwrap_or(value).trim();
        if value.starts_with(['[', '{']) && value.contains("${") {
            return Some("; between brackets or braces, write a value with ${NAME} in quotes".to_owned());
        }
        // YAML parses an IPv6 address in brackets as a list.
        (value.starts_with('[') && value.contains("]:")).then(|| format!("; write the address in quotes: \"{value}\""))
    })
}

/// Assembles nested values from events.
#[derive(Default)]
struct YamlReader {
    /// Documents that are not empty.
    documents: usize,
    root: Option<YamlNode>,
    /// Each with the number of its anchor.
    open: Vec<(Level, usize)>,
    anchors: Anchors,
    /// The top-level key whose value is being read.
    top_key: String,
}

enum Level {
    List(Vec<YamlNode>),
    Map { entries: Vec<YamlEntry>, key: Option<(String, usize)> },
}

impl YamlReader {
    fn take(&mut self, event: Event<'_>, span: Span) -> Result<(), Problem> {
        let line = span.start.line();
        if let Event::Scalar(.., Some(tag)) | Event::SequenceStart(_, Some(tag)) | Event::MappingStart(_, Some(tag)) =
            &event
        {
            let is_literal = matches!(event, Event::Scalar(..)) && tag.to_string() == LITERAL_TAG;
            let is_core = tag.is_yaml_core_schema() && CORE_TAGS.contains(&tag.suffix.as_str());
            if !is_literal && !is_core {
                // The tag may be the start of a password.
                let why = format!(
                    "a word that begins with ! is a YAML tag, and only {LITERAL_TAG} before a text is known: write \
                     ${{NAME}} for an environment variable, and a text that begins with ! in quotes"
                );
                return Err(Problem::at(line, why));
            }
        }
        let is_key = matches!(self.open.last(), Some((Level::Map { key: None, .. }, _)));
        match event {
            Event::Scalar(text, ..) if is_key => {
                if self.open.len() == 1 {
                    self.top_key = text.to_string();
                }
                if let Some((Level::Map { key, .. }, _)) = self.open.last_mut() {
                    *key = Some((text.into_owned(), line));
                }
            }
            Event::SequenceStart(..) | Event::MappingStart(..) | Event::Alias(_) if is_key => {
                return Err(Problem::at(line, "a key must be a plain word".into()));
            }
            Event::Scalar(text, style, anchor, tag) => {
                let is_literal = tag.as_ref().is_some_and(|tag| tag.to_string() == LITERAL_TAG);
                let is_text = is_literal || tag.is_some_and(|tag| tag.suffix == "str");
                let node = match (style, &*text) {
                    (ScalarStyle::Plain, "") => YamlNode::Empty,
                    (ScalarStyle::Plain, "~" | "null" | "Null" | "NULL") if !is_text => YamlNode::Null,
                    _ => YamlNode::Scalar(Scalar { text: text.into_owned(), line, is_literal }),
                };
                self.add(node, anchor);
            }
            Event::SequenceStart(..) | Event::MappingStart(..) if self.open.len() == DEPTH_MAX => {
                return Err(Problem::at(line, format!("has a depth greater than {DEPTH_MAX}")));
            }
            Event::SequenceStart(anchor, ..) => self.open.push((Level::List(Vec::new()), anchor)),
            Event::MappingStart(anchor, ..) => self.open.push((Level::Map { entries: Vec::new(), key: None }, anchor)),
            Event::SequenceEnd | Event::MappingEnd => {
                if let Some(level) = self.open.pop() {
                    self.close(level)?;
                }
            }
            Event::Alias(anchor) => {
                let node = self.anchors.copy(anchor, &self.top_key).map_err(|why| Problem::at(line, why))?;
                self.add(node, 0);
            }
            Event::Nothing | Event::StreamStart | Event::StreamEnd | Event::DocumentStart(_) | Event::DocumentEnd => {}
        }
        Ok(())
    }

    fn close(&mut self, (level, anchor): (Level, usize)) -> Result<(), Problem> {
        let node = match level {
            Level::List(list) => YamlNode::List(list),
            Level::Map { mut entries, key } => {
                // A key without a value is only possible when a syntax error ends the file.
                entries.extend(key.map(|(key, line)| YamlEntry { key, line, node: YamlNode::Empty }));
                YamlNode::Map(references::merge(entries)?)
            }
        };
        self.add(node, anchor);
        Ok(())
    }

    fn add(&mut self, node: YamlNode, anchor: usize) {
        self.anchors.define(anchor, &node, &self.top_key);
        match self.open.last_mut() {
            Some((Level::List(list), _)) => list.push(node),
            Some((Level::Map { entries, key }, _)) => {
                if let Some((key, line)) = key.take() {
                    entries.push(YamlEntry { key, line, node });
                }
            }
            None if node == YamlNode::Empty => {}
            None => {
                self.documents += 1;
                self.root.get_or_insert(node);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Formats the tree in one line: `key@line=…`.
    fn show(node: &YamlNode) -> String {
        match node {
            YamlNode::Empty => "-".into(),
            YamlNode::Null => "null".into(),
            YamlNode::Scalar(scalar) => format!("{:?}", scalar.text),
            YamlNode::List(list) => format!("[{}]", list.iter().map(show).collect::<Vec<_>>().join(" ")),
            YamlNode::Map(entries) => format!("{{{}}}", show_entries(entries)),
        }
    }

    fn show_entries(entries: &[YamlEntry]) -> String {
        let shown = entries.iter().map(|entry| format!("{}@{}={}", entry.key, entry.line, show(&entry.node)));
        shown.collect::<Vec<_>>().join(" ")
    }

    fn check(text: &str, tree: &str, problems: &[&str]) {
        let parsed = parse(text);
        assert_eq!(show_entries(&parsed.root), tree, "{text}");
        assert_eq!(parsed.problems.iter().map(ToString::to_string).collect::<Vec<_>>(), problems, "{text}");
    }

    #[test]
    fn scalars_stay_as_they_were_written() {
        check(
            "p:\n  a: 0123\n  b: '00'\n  c: \"{}\"\n  d: true\n  e : x # comment\n  f: ~\n  g: '~'\n  h: !!str null\n",
            r#"p@1={a@2="0123" b@3="00" c@4="{}" d@5="true" e@6="x" f@7=null g@8="~" h@9="null"}"#,
            &[],
        );
    }

    #[test]
    fn lists_maps_and_nothing() {
        check(
            "---\np:\n  a:\n  - 1.2.3.4:5:1 name\n  - y\n  b: [c, 'd']\n  e: {f: g}\n  h:\n  i: ''\n",
            r#"p@2={a@3=["1.2.3.4:5:1 name" "y"] b@6=["c" "d"] e@7={f@7="g"} h@8=- i@9=""}"#,
            &[],
        );
    }

    #[test]
    fn keys_before_a_syntax_error_are_read() {
        check(
            "p:\n  a: 1\n  b: \"open\n",
            r#"p@1={a@2="1" b@3=-}"#,
            &["line 3: this is not YAML: while scanning a quoted scalar, found unexpected end of stream"],
        );
        check("p:\n  a: *x\n", "p@1={a@2=-}", &["line 2: this is not YAML: while parsing node, found unknown anchor"]);
    }

    #[test]
    fn aliases_and_merge_keys() {
        check("p:\n  a: &x 1\n  b: *x\n", r#"p@1={a@2="1" b@3="1"}"#, &[]);
        check(
            "one: &one {a: 1, b: 1}\ntwo: &two {b: 2, c: 2}\nx-unused: 3\np:\n  <<: [*one, *two]\n  a: 0\n",
            r#"p@4={a@6="0" b@1="1" c@2="2"}"#,
            &[],
        );
        check("x-p:\n  a: 1\n", r#"x-p@1={a@2="1"}"#, &[]);
        check("p:\n  <<: 1\n", "p@1=-", &["line 2: \"<<\" needs a mapping or a list of mappings"]);
        check("p: &p\n  a: *p\n", "p@1={a@2=-}", &["line 2: an alias stands inside of its own anchor"]);
    }

    #[test]
    fn an_alias_has_the_value_of_the_last_anchor_with_its_name() {
        check("p: {a: &x 1, b: &x 2, c: &y 3, d: *x}", r#"p@1={a@1="1" b@1="2" c@1="3" d@1="2"}"#, &[]);
    }

    #[test]
    fn aliases_of_aliases_have_a_limit() {
        let doubled: String = (1..64).map(|n| format!("a{n}: &a{n} [*a{0}, *a{0}]\n", n - 1)).collect();
        let problems = parse(&format!("a0: &a0 x\n{doubled}")).problems;
        assert!(problems[0].text.starts_with("aliases copy more than"), "{problems:?}");
    }

    #[test]
    fn the_usual_causes_of_syntax_errors_are_named() {
        for (text, hint) in [
            ("p:\n\ta: 1\n", "not with tabs"),
            ("p:\n  a:\u{a0}1\n  b: 2\n", "by a blank"),
            ("p:\n  a: [${A}:1]\n", "${NAME} in quotes"),
        ] {
            let problems = parse(text).problems;
            assert!(problems[0].text.ends_with(hint), "{problems:?}");
        }
    }

    #[test]
    fn an_address_in_brackets_needs_quotes() {
        for (text, address) in [
            ("p:\n  listen: [::]:8102 # all\n  rack: r\n", "[::]:8102"),
            ("p:\n  dyn_seeds:\n  - [::1]:8101:r:d:1\n  rack: r\n", "[::1]:8101:r:d:1"),
        ] {
            let problems = parse(text).problems;
            let hint = format!("; write the address in quotes: \"{address}\"");
            assert!(problems.iter().any(|problem| problem.text.ends_with(&hint)), "{text}: {problems:?}");
            assert_eq!(parse(&text.replace(address, &format!("'{address}'"))).problems, [], "{text}");
        }
    }

    #[test]
    fn one_document_and_a_mapping() {
        check("", "", &["must contain only 1 document; found 0 documents"]);
        check("a: 1\n---\nb: 2\n", "a@1=\"1\"", &["must contain only 1 document; found 2 documents"]);
        check("---\na: 1\n---\n# end\n", "a@2=\"1\"", &[]);
        check("a: 1\nb\0: 2\n", "", &["line 2: this is not YAML: a NUL byte"]);
        check("- a\n", "", &["must be a mapping: the pool's name, then its keys"]);
    }

    proptest::proptest! {
        #[test]
        fn any_text_is_read_or_refused(text in "([a-c:\\-\\[\\]{}'\"#&*!|> \n]{0,60})") {
            parse(&text);
        }
    }
}
