//! The plans that `init` makes of its arguments.

use super::*;
use crate::config;

fn planned(racks: &str) -> anyhow::Result<Plan> {
    let mut plan = Plan { name: "c".into(), tls: true, password: true, ..Plan::default() };
    plan.add(&racks.split(' ').map(str::to_owned).collect::<Vec<_>>()).map(|()| plan)
}

#[test]
fn a_remote_node_has_the_paths_of_the_package_and_a_local_one_its_directory() {
    let mut plan = planned("d/r1=Node1.example,fd00::7 d/r2=127.0.0.2,[::1]").unwrap();
    for setting in ["kernel.mode=off", "listen={host}:6380", "kernel.flows_max=7", "hash_tag=[]"] {
        plan.set(setting).unwrap();
    }
    let configs = plan.nodes.iter().map(|node| plan.configuration(node, Start::AtOnce, Path::new("/a b: #c")));
    let configs: Vec<_> = configs.map(|text| config::check(&text).expect(&text).config).collect();
    let of = |config: &config::Config| {
        format!("{} {} {}", config.listen, config.datastore.address, config.seed_file.as_ref().unwrap().display())
    };
    assert_eq!(of(&configs[0]), "node1.example:6380 127.0.0.1:6379 /etc/dynomite/seeds");
    assert_eq!(of(&configs[2]), "127.0.0.2:6380 127.0.0.2:6379 /a b: #c/seeds");
    assert_eq!((configs[1].kernel.flows_max, &configs[1].tokens), (7, &configs[3].tokens));
    let seeds = dynomite_cluster::seeds::list::parse(Plan::seeds(&plan.nodes).as_bytes()).unwrap();
    assert_eq!((seeds.seeds.len(), seeds.refused), (4, Vec::new()));
}

#[test]
fn an_option_with_several_texts_takes_a_list_or_one_text() {
    for (value, prefixes) in [("['bull:', \"rq:\"]", &["bull:", "rq:"][..]), ("bull:", &["bull:"])] {
        let mut plan = planned("d/r1=a").unwrap();
        plan.set(&format!("hash_prefixes={value}")).unwrap();
        let text = plan.configuration(&plan.nodes[0], Start::AtOnce, Path::new("/a"));
        assert_eq!(config::check(&text).expect(&text).config.partitioner.prefixes, prefixes);
    }
}

#[test]
fn a_value_has_quotes_where_yaml_needs_them() {
    for value in ["900", "true", "1.5", "1,2", "a:8102", "/a/b"] {
        assert_eq!(scalar("rack", value), value);
    }
    for value in ["0123", "1e3", "0x1F", "1.10", "+1", "True", "~", "12345678901234567890123", "[::]:8102", "a: #b"] {
        assert_eq!(scalar("rack", value), format!("'{value}'"));
    }
}

#[test]
fn a_node_reads_each_value_as_it_was_given() {
    let mut plan = Plan { password: false, ..planned("d/r1=a").unwrap() };
    let words = "0123 1e3 0x1F 1_000 1.10 +1 no ~ null 12345678901234567890123 --- << a: '\"".split(' ');
    let letters = ('\u{1}'..='\u{a0}').chain(['\u{2028}', '\u{2029}', '\u{feff}']);
    for value in words.map(str::to_owned).chain(letters.map(|letter| format!("{letter} a{letter}"))) {
        plan.options.insert("requirepass".to_owned(), value.clone());
        let text = plan.configuration(&plan.nodes[0], Start::AtOnce, Path::new("/a"));
        assert_eq!(config::check(&text).expect(&text).config.requirepass, Some(value));
    }
}

#[test]
fn memcached_gets_its_own_port() {
    let mut plan = Plan { password: false, ..planned("d/r1=a").unwrap() };
    plan.set("data_store=1").unwrap();
    let text = plan.configuration(&plan.nodes[0], Start::AtOnce, Path::new("/a"));
    assert_eq!(config::check(&text).expect(&text).config.datastore.address.to_string(), "127.0.0.1:11211");
}

#[test]
fn new_nodes_start_one_at_a_time_and_a_new_rack_together() {
    let mut plan = planned("d/r1=a d/r2=b").unwrap();
    assert!(plan.turns(0).eq(std::iter::once(0..2)));
    plan.add(&["d/r1=c,e", "d/r3=f,g,h", "d/r2=i,j"].map(str::to_owned)).unwrap();
    assert!(plan.turns(2).eq([2..3, 3..4, 4..7, 7..8, 8..9]));
}

#[test]
fn wrong_hosts_are_refused() {
    for (racks, error) in [
        ("r1=a", "is not DATACENTER/RACK"),
        ("d/r:1=a", "is not DATACENTER/RACK"),
        ("d/r=a:8101", "without a port"),
        ("d/r=a,", "without a port"),
        ("d/r=../a", "without a port"),
        ("d/r=0.0.0.0", "without a port"),
        ("d/r=10.0.0.256", "is not an IP address"),
        ("d/r=10.0.0.1-10.0.0.5", "is not an IP address"),
        ("d/r=10.0.0.1-5", "is not an IP address"),
        ("d/r=a..b", "without a port"),
        ("d/r1=a d/r2=A", "a is given twice"),
    ] {
        assert!(planned(racks).unwrap_err().to_string().contains(error), "{racks}");
    }
    let mut plan = planned("d/r1=a").unwrap();
    assert_eq!(plan.add(&["d/r2=a".into()]).unwrap_err().to_string(), "a is in d/r1 already");
}

#[test]
fn an_old_option_can_be_unset_and_not_set() {
    let mut plan = planned("d/r1=a").unwrap();
    assert!(plan.set("hints_directory=/a").unwrap_err().to_string().contains("is now called \"state_directory\""));
    assert!(plan.set("fill_bytes_per_second=5").unwrap_err().to_string().contains("no longer exists"));
    plan.set("state_directory=/a").unwrap();
    assert_eq!(plan.unset("hints_directory").unwrap(), "state_directory");
    assert_eq!(plan.unset("fill_bytes_per_second").unwrap(), "fill_bytes_per_second");
    assert!(plan.options.is_empty() && plan.unset("timeout").is_err());
}
