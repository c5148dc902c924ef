//! The forms in which people and programs write a configuration. Each has the meaning of the plain form, or an error.

use std::fs;

use super::{NEEDED, conf, config, refused, warned, with};
use crate::config::{KernelMode, LoadedConfig, Lookup, check, examine};

/// Returns the errors and the warnings of a file, as `-t` finds them.
fn examined(bytes: &[u8], mend: fn(&mut LoadedConfig)) -> (Vec<String>, Vec<String>) {
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(file.path(), bytes).expect("written");
    let (loaded, problems) = examine(file.path(), mend, Lookup { datastore: false, seeds: false });
    [problems, loaded.warnings].map(|list| list.iter().map(ToString::to_string).collect::<Vec<_>>()).into()
}

#[test]
fn other_spellings_mean_the_same() {
    for (spelled, plain) in [
        ("hints_bytes_max: 32MB\nreply_bytes_max: 2Gi", "hints_bytes_max: 33554432\nreply_bytes_max: 2147483648"),
        ("hints_age_max: 2h\ntimeout: 1.5s", "hints_age_max: 7200000\ntimeout: 1500"),
        ("drain_seconds: 10s\nhandover_seconds: 1m", "drain_seconds: 10\nhandover_seconds: 60"),
        (
            "enable_gossip: yes\nacl_scripts: True\npreconnect: NO",
            "enable_gossip: on\nacl_scripts: on\npreconnect: off",
        ),
        ("log_format: JSON\nkernel: {mode: false}", "log_format: json\nkernel: {mode: off}"),
        ("timeout: null\nstate_directory: ~\ndyn_seeds: null\npeer_tls: {ca: null}", ""),
        ("stats_names: a.example, b.example", "stats_names: [a.example, b.example]"),
        ("dyn_seeds: a:1:r:d:1,b:1:r:d:2 c:1:r:d:3", "dyn_seeds: [a:1:r:d:1, b:1:r:d:2, c:1:r:d:3]"),
        ("timeout: &t 70\ngos_interval: *t\n<<: {timeout: 1, rack: r}", "timeout: 70\ngos_interval: 70\nrack: r"),
    ] {
        assert_eq!(config(spelled), config(plain), "{spelled}");
    }
}

#[test]
fn a_template_beside_the_pool_is_no_second_pool() {
    let text = format!("defaults: &defaults\n  kernel: {{mode: off}}\n{NEEDED}  <<: *defaults\n");
    let config = check(&text).expect("valid").config;
    assert_eq!((config.pool.as_str(), config.kernel.mode), ("p", KernelMode::Off));
}

#[test]
fn null_is_no_secret_and_no_place() {
    for (key, null) in [("admin_token", "null"), ("requirepass", "~"), ("rack", "NULL")] {
        let advice = "remove the line to leave it unset, or write the value in quotes if it is meant as text";
        refused(&format!("{key}: {null}"), &[&format!("line 6: directive \"{key}\" is null: {advice}")]);
    }
    assert_eq!(config("requirepass: '~'").requirepass.as_deref(), Some("~"));
    let problems = check(&NEEDED.replace("tokens: 7", "tokens: null")).expect_err("no token");
    assert_eq!(problems[0].to_string(), "directive \"tokens:\" is missing");
}

#[test]
fn every_value_may_name_a_variable() {
    let path = std::env::var("PATH").expect("a variable");
    let loaded = check(&with("pem_key_file: ${PATH}/key\ntimeout: ${NO_SUCH_VARIABLE:-2}s")).expect("valid");
    assert_eq!(loaded.config.pem_key_file, Some(format!("{path}/key").into()));
    assert!(loaded.settings().iter().any(|setting| setting.name == "timeout" && setting.shown() == "2s"));
    refused(
        "rack: ${NO_SUCH_VARIABLE}",
        &["line 6: directive \"rack\" needs the environment variable NO_SUCH_VARIABLE; to use the text as it is, \
           write !literal before it"],
    );
    assert_eq!(config("pem_key_file: !literal ${PATH}").pem_key_file, Some("${PATH}".into()));
    assert_eq!(config("hash_tag: '${'").partitioner.tag, "${".parse().ok());
}

#[test]
fn a_form_that_would_be_misread_is_an_error() {
    let is_refused = |text: &str, cause: &str| {
        let problems = check(text).expect_err(text);
        assert!(problems[0].text.contains(cause) && !problems[0].text.contains("NAME1"), "{text}: {problems:?}");
    };
    for (line, cause) in [
        ("requirepass: !env NAME1", "is a YAML tag"),
        ("requirepass: !NAME1 word", "is a YAML tag"),
        ("requirepass: !!binary NAME1", "is a YAML tag"),
        ("hash_prefixes: !literal [a]", "is a YAML tag"),
        ("requirepass: “NAME1”", "has curly quotes"),
        ("hash_prefixes: [“bull:”]", "has quotes"),
        ("hash_prefixes: '\"bull: rq:\"'", "has quotes"),
        ("hash_prefixes: a\u{200b}", "has invisible characters"),
        ("hash_prefixes: a\u{a0}b", "has invisible characters"),
        ("hash_prefixes: 'bull:;rq:'", "has separators other than commas"),
        ("hash_prefixes: 'bull:; rq:'", "has separators other than commas"),
        ("hash_prefixes: 'bull:，rq:'", "has separators other than commas"),
        ("requirepass: $(cat NAME1)", "has the marks of a placeholder"),
        ("requirepass: '{{ NAME1 }}'", "has the marks of a placeholder"),
        ("cluster_name: ‘shop’", "has quotes"),
        ("state_directory: '\"/var/lib\"'", "has quotes"),
    ] {
        is_refused(&with(line), cause);
    }
    for line in ["a:1:1 b:2:1", "a:1:1,b:2:1", "a:1:1 one; /b.sock:1 two"] {
        let problem = crate::config::value::datastore(line).expect_err(line);
        assert!(format!("{problem:?}").contains("more than one datastore"), "{line}");
    }
    assert_eq!(config("hash_prefixes: !literal “a").partitioner.prefixes, ["“a"]);
    assert_eq!(config("requirepass: '\"a\"'").requirepass.as_deref(), Some("\"a\""));
    assert_eq!(config("timeout: !!int 70"), config("timeout: 70"));
}

#[test]
fn passwords_keep_their_meaning() {
    for password in ["pa$$word", "$PATH", "a${b", "a${PATH}", "$${PATH}"] {
        assert_eq!(config(&format!("requirepass: {password}")).requirepass.as_deref(), Some(password));
    }
    assert_eq!(config("requirepass: !literal ${PATH}").requirepass.as_deref(), Some("${PATH}"));
    warned("requirepass: !literal a${PATH}", &[]);
    warned(
        "requirepass: a${PATH}",
        &["line 6: directive \"requirepass\" contains ${…} and is used as it is written, because only a whole secret \
           can be an environment variable; if that is meant, write !literal before it"],
    );
    // `dynomite hash` does not need the secrets.
    assert!(check(&with("requirepass: ${NO_SUCH_VARIABLE}")).is_ok());
    let blank = "line 6: directive \"requirepass\" starts or ends with white space, which is a part of the secret";
    assert_eq!(examined(with("requirepass: 'a '").as_bytes(), |_| {}), (vec![], vec![blank.to_owned()]));
}

#[test]
fn a_name_that_gossip_cannot_carry_is_an_error_with_gossip_and_a_warning_without() {
    for (key, name, found) in [("rack", "rack 2", ' '), ("rack", "a$b", '$'), ("datacenter", "a,b", ',')] {
        let text = with(&format!("{key}: '{name}'"));
        let wanted = vec![format!(
            "line 6: directive \"{key}\" contains '{found}', so this node cannot join a cluster by gossip: use letters, \
             digits, '-', '_' and '.'"
        )];
        assert_eq!(examined(text.as_bytes(), |_| {}), (vec![], wanted.clone()));
        assert_eq!(examined(text.as_bytes(), |loaded| loaded.config.enable_gossip = true), (wanted, vec![]));
    }
}

#[test]
fn names_have_no_invisible_characters() {
    for (text, wanted) in [
        (with("rack: \"r\\e[2J\""), "line 6: directive \"rack\" has the invisible character \\u{1b} in its name"),
        (with("datacenter: d\u{200b}"), "line 6: directive \"datacenter\" has the invisible character \\u{200b}"),
        (NEEDED.replacen("p:", "\"p\\n\":", 1), "the name of the pool has a control character"),
        (with("dyn_seeds: \"a:1:r\\a:d:1\""), "line 6: directive \"dyn_seeds\" has a control character"),
    ] {
        let (problems, _) = examined(text.as_bytes(), |_| {});
        assert!(problems.len() == 1 && problems[0].starts_with(wanted), "{problems:?}");
    }
}

#[test]
fn secrets_and_users_have_a_size_limit() {
    for keys in ["requirepass_file: /dev/zero", "admin_token_file: /dev/zero", "acl_file: /dev/zero"] {
        let (problems, _) = examined(with(keys).as_bytes(), |_| {});
        assert!(problems.len() == 1 && problems[0].contains(" is longer than "), "{problems:?}");
    }
}

#[test]
fn clients_in_kubernetes_have_a_service_that_respects_readiness() {
    let text = fs::read_to_string(conf("kubernetes.yaml")).expect("read");
    let documents = text.split("\n---\n").map(|text| serde_yaml::from_str::<serde_yaml::Value>(text).expect("YAML"));
    let mut services = documents.filter(|document| document["kind"] == "Service");
    let for_clients = services.find(|service| service["spec"]["publishNotReadyAddresses"] != true).expect("a service");
    assert_eq!(for_clients["spec"]["ports"][0]["port"], 8102);
    assert_eq!(for_clients["spec"]["selector"]["app"], "dynomite");
}
