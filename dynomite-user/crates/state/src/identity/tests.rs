//! Handshakes between nodes in memory.

use dynomite_ring::topology::sketch_node;
use proptest::prelude::*;

use super::*;

struct Process {
    verifier: Arc<Verifier>,
    topology: Arc<Topology>,
}

/// `host=datacenter/rack:tokens`
fn node(text: &str) -> Node {
    let (host, place) = text.split_once('=').unwrap();
    Node { host: host.to_owned(), name: host.to_owned(), ..sketch_node(0, place) }
}

/// Starts a node with an empty directory. `ring`: itself first. Later calls give later starts.
fn start(ring: &str, change: impl FnOnce(&mut NodeProfile)) -> Process {
    static STARTS: AtomicU32 = AtomicU32::new(1);
    let (mut nodes, number) = (ring.split(' ').map(node), STARTS.fetch_add(1, Ordering::Relaxed));
    let topology = Topology::build(nodes.next().unwrap(), nodes.collect()).unwrap();
    let (address, started) = (address_of(topology.own()), number.into());
    let mut profile = NodeProfile { address, started, ..NodeProfile::default() };
    change(&mut profile);
    let verifier = Arc::new(Verifier::default());
    verifier.configure(profile, ClusterId::new(0, number.wrapping_mul(2_654_435_761)));
    Process { verifier, topology: topology.into() }
}

fn plain(ring: &str) -> Process {
    start(ring, |_| {})
}

/// Starts a node with the directory of another one.
fn restart(before: &Process, ring: &str) -> Process {
    let process = plain(ring);
    process.verifier.state().cluster_id = ClusterId::parse(&before.verifier.cluster_id().to_string()).unwrap();
    process
}

/// Both ends must have the same result. The caller expects what its ring has at the callee's address.
fn call(caller: &Process, callee: &Process) -> Result<(), MismatchKind> {
    let own = callee.topology.own();
    let expected = caller.topology.find(&own.host, own.port).and_then(|id| caller.topology.node(id)).unwrap_or(own);
    let handshake = Handshake {
        verifier: caller.verifier.clone(),
        topology: caller.topology.clone(),
        callee: expected.clone(),
        purpose: LinkPurpose::Requests,
        now: Moment(0),
    };
    let first = callee.verifier.hello(&callee.topology);
    let (second, verdict) = handshake.answer(first.payload().as_bytes());
    let payload = second.splitn(2, |byte| *byte == b'\n').nth(1).unwrap();
    assert_eq!(
        callee.verifier.on_call(&first, (payload, Owed::Nothing), &callee.topology, Moment(0)).map(drop),
        verdict
    );
    verdict.map_err(|mismatch| mismatch.kind)
}

fn pair(one: &str, other: &str) -> (Process, Process) {
    let both = (plain(&format!("{one} {other}")), plain(&format!("{other} {one}")));
    assert_eq!(call(&both.0, &both.1), Ok(()));
    both
}

fn is_excluded(process: &Process, linked: &[&str]) -> bool {
    let voter = |(_, node): (_, &Node)| Voter {
        disowns: false,
        address: address_of(node),
        has_links: linked.contains(&node.host.as_str()),
        is_untried: false,
    };
    process.verifier.exclusion(process.topology.nodes().skip(1).map(voter), Moment(0)).is_some()
}

#[test]
fn every_option_and_the_place_are_compared() {
    let check = |place: &str, change: fn(&mut NodeProfile), kind| {
        assert_eq!(call(&plain("a=d/r:1 b=d/r:2"), &start(place, change)), Err(kind), "{place}");
    };
    check("b=d/r:2", |profile| profile.hash = "md5".into(), MismatchKind::Option);
    check("b=d/r:2", |profile| profile.hash_tag = "{}".into(), MismatchKind::Option);
    check("b=d/r:2", |profile| profile.data_store = "memcached".into(), MismatchKind::Option);
    for place in ["b=e/r:2", "b=d/s:2", "b=d/r:3", "b=d/r:2,3"] {
        check(place, |_| {}, MismatchKind::Place);
    }
}

#[test]
fn a_node_is_refused_for_the_versions_that_it_reads_and_not_for_an_older_one_in_use() {
    for is_log_required in [false, true] {
        let node = |ring, reads, uses| {
            let process =
                start(ring, |profile| (profile.is_log_required, profile.log_version_max) = (is_log_required, reads));
            process.verifier.set_log_version(uses);
            process
        };
        for (reads, expected) in [(9, Ok(())), (8, Err(MismatchKind::Option))] {
            let (own, other) = (node("a=d/r:1 b=d/s:1", 9, 9), node("b=d/s:1 a=d/r:1", reads, 7));
            assert_eq!([call(&own, &other), call(&other, &own)], [expected; 2], "{reads}, {is_log_required}");
        }
    }
}

#[test]
fn with_gossip_a_member_may_have_new_tokens_but_not_those_of_another_one() {
    let gossiping = |ring| start(ring, |profile| profile.gossips = true);
    let check = |place, expected| assert_eq!(call(&gossiping("a=d/r:1 b=d/r:2 c=d/r:3"), &gossiping(place)), expected);
    check("b=d/r:9", Ok(()));
    check("b=d/r:3", Err(MismatchKind::Place));
    check("b=d/s:2", Err(MismatchKind::Place));
}

#[test]
fn a_node_of_another_cluster_is_refused_at_the_address_and_place_of_a_member() {
    let ((survivor, _), (foreign, _)) = (pair("a=d/r:1", "b=d/s:1"), pair("x=d/s:1", "y=d/r:1"));
    for foreign in [restart(&foreign, "b=d/s:1 y=d/r:1"), restart(&foreign, "b=d/s:1"), plain("b=d/s:1 y=d/r:1")] {
        assert_eq!(call(&survivor, &foreign), Err(MismatchKind::Cluster));
        assert!(!is_excluded(&survivor, &[]) && !is_excluded(&foreign, &[]));
        // A new member has never met the node that had this address.
        let joined = plain("c=d/t:1 a=d/r:1 b=d/s:1");
        assert_eq!([call(&joined, &survivor), call(&joined, &foreign)], [Ok(()), Err(MismatchKind::Cluster)]);
    }
    // A seed provider has taken the place from the foreign node itself.
    let foreign = restart(&foreign, "b=d/u:7 y=d/r:1");
    assert_eq!(call(&restart(&survivor, "a=d/r:1 b=d/u:7"), &foreign), Err(MismatchKind::Cluster));
}

#[test]
fn a_node_that_has_lost_its_directory_is_accepted() {
    for ring in ["b=d/s:1", "b=d/s:1 a=d/r:1"] {
        assert_eq!(call(&pair("a=d/r:1", "b=d/s:1").0, &plain(ring)), Ok(()), "{ring}");
    }
    let (member, lost) = (pair("a=d/r:1", "b=d/s:1").0, plain("b=d/s:1 a=d/r:1 unknown=d/t:1"));
    let calls = [call(&member, &lost), call(&lost, &member), call(&member, &lost)];
    assert_eq!(calls, [Err(MismatchKind::Cluster), Ok(()), Ok(())]);
}

#[test]
fn two_nodes_that_have_lost_their_directories_and_met_each_other_are_accepted() {
    let member = plain("a=d/r:1 b=d/s:1 c=d/t:1");
    assert_eq!([call(&member, &plain("b=d/s:1")), call(&member, &plain("c=d/t:1"))], [Ok(()); 2]);
    assert_eq!(call(&member, &pair("b=d/s:1", "c=d/t:1").0), Ok(()));
}

#[test]
fn names_decide_if_both_have_one() {
    let named = |ring, name: &str| start(ring, |profile| profile.cluster_name = Some(name.into()));
    let (one, other) = (named("a=d/r:1 b=d/s:1", "x"), named("b=d/s:1 a=d/r:1", "y"));
    assert_eq!([call(&one, &other), call(&other, &one)], [Err(MismatchKind::Cluster); 2]);
    assert_eq!([is_excluded(&one, &[]), is_excluded(&other, &[])], [false, true]);
    // The name is added node by node, and merges clusters that have different ids.
    assert_eq!(call(&one, &plain("b=d/s:1 a=d/r:1")), Ok(()));
    let foreign = restart(&pair("x=d/s:1", "y=d/r:1").0, "b=d/s:1 y=d/r:1");
    assert_eq!(call(&one, &foreign), Err(MismatchKind::Cluster));
    foreign.verifier.state().profile.cluster_name = Some("x".into());
    assert_eq!(call(&one, &foreign), Ok(()));
}

#[test]
fn the_minority_is_excluded_and_in_a_tie_the_later_node() {
    let wrong = start("a=d/r:1 b=d/s:1 c=d/t:1", |profile| profile.hash = "md5".into());
    let (first, second) = (plain("b=d/s:1 a=d/r:1 c=d/t:1"), plain("c=d/t:1 a=d/r:1 b=d/s:1"));
    assert!(call(&wrong, &first).is_err() && call(&first, &wrong).is_err());
    assert_eq!([is_excluded(&wrong, &[]), is_excluded(&first, &[])], [false, true]);
    assert!(call(&wrong, &second).is_err());
    assert_eq!([is_excluded(&wrong, &[]), is_excluded(&first, &["c"])], [true, false]);
}

#[test]
fn a_node_at_an_unexpected_place_is_excluded_by_its_own_members_only() {
    let (member, stranger) = (plain("a=d/r:1 b=d/s:1"), plain("x=d/r:1 b=d/s:1"));
    let moved = plain("b=d/t:1 a=d/r:1");
    assert_eq!([call(&moved, &member), call(&stranger, &moved)], [Ok(()), Err(MismatchKind::Place)]);
    assert!(!is_excluded(&moved, &["a"]));
    assert_eq!(call(&member, &moved), Err(MismatchKind::Place));
    assert_eq!([is_excluded(&moved, &["a"]), is_excluded(&member, &[])], [true, false]);
}

#[test]
fn a_message_is_parsed_with_unknown_fields_and_not_when_it_is_cut() {
    let (process, _) = pair("a=d/r:1,5", "b=d/s:1");
    let hello = process.verifier.hello(&process.topology);
    let payload = hello.payload();
    assert_eq!(Hello::parse(payload.replacen('{', "{\"later\":1,", 1).as_bytes()), Some(hello));
    assert!((0..payload.len() - 1).all(|len| Hello::parse(&payload.as_bytes()[..len]).is_none()));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Nodes meet in any order, and some lose their directories meanwhile. Then two rounds connect all.
    #[test]
    fn a_cluster_is_never_split_for_good(steps in prop::collection::vec((0..6_usize, 0..6_usize), 0..40)) {
        let ring = |own: usize| (0..6).map(|n| format!("n{0}=d/r:{0}", (own + n) % 6)).collect::<Vec<_>>().join(" ");
        let mut nodes: Vec<Process> = (0..6).map(|own| plain(&ring(own))).collect();
        for (from, to) in steps {
            match from == to {
                true => nodes[from] = plain(&ring(from)),
                false => _ = call(&nodes[from], &nodes[to]),
            }
        }
        let pairs = || (0..6).flat_map(|from| (0..6).map(move |to| (from, to))).filter(|(from, to)| from != to);
        pairs().for_each(|(from, to)| _ = call(&nodes[from], &nodes[to]));
        prop_assert!(pairs().all(|(from, to)| call(&nodes[from], &nodes[to]).is_ok()));
    }
}

/// Starts the node at this position of a ring of three racks.
fn of_three(own: usize) -> Process {
    let mut ring = ["a=d/r:1", "b=d/s:1", "c=d/t:1"];
    ring.swap(0, own);
    start(&ring.join(" "), |profile| profile.cluster_name = Some("one".into()))
}

fn remove(by: &Process, member: &Process) {
    by.verifier.remove(member.topology.own(), by.topology.own(), 100);
}

fn knows_own_removal(process: &Process) -> bool {
    process.verifier.is_own_removed(process.topology.own())
}

#[test]
fn a_removal_spreads_to_callers_and_holds_against_a_majority() {
    let [a, b, c] = [0, 1, 2].map(of_three);
    assert_eq!(call(&b, &a), Ok(()));
    remove(&a, &b);
    remove(&a, &c);
    assert_eq!(call(&a, &b), Err(MismatchKind::Removed));
    assert!(!knows_own_removal(&b), "anybody can call");
    assert_eq!([call(&b, &a), call(&c, &b)], [Err(MismatchKind::Removed); 2]);
    assert_eq!([&a, &b, &c].map(knows_own_removal), [false, true, true]);
    assert_eq!([&b, &c].map(|one| one.verifier.was_removed_while_running()), [true, false]);
    assert!(!is_excluded(&a, &[]));
    let forgetful = of_three(0);
    assert_eq!(call(&forgetful, &b), Err(MismatchKind::Removed));
    assert!(forgetful.verifier.is_removed(c.topology.own()));
}

#[test]
fn a_lifted_removal_prevails_until_the_next_one() {
    let [a, b, stale] = [0, 1, 2].map(of_three);
    remove(&a, &b);
    assert_eq!([call(&stale, &a), call(&b, &a)], [Ok(()), Err(MismatchKind::Removed)]);
    b.verifier.take_place(b.topology.own());
    assert_eq!([call(&a, &b), call(&b, &stale), call(&a, &stale)], [Ok(()); 3]);
    assert!(!a.verifier.is_removed(b.topology.own()) && !knows_own_removal(&b));
    remove(&a, &b);
    assert_eq!(call(&b, &a), Err(MismatchKind::Removed));
}

#[test]
fn a_successor_at_another_address_does_not_let_the_removed_node_in() {
    let ([a, b], name) = ([0, 1].map(of_three), |profile: &mut NodeProfile| profile.cluster_name = Some("one".into()));
    let successor = start("x=d/s:1 a=d/r:1", name);
    remove(&a, &b);
    assert_eq!(call(&successor, &a), Err(MismatchKind::Removed));
    assert!(call(&b, &a).is_err());
    successor.verifier.take_place(successor.topology.own());
    assert_eq!([call(&a, &successor), call(&b, &a)], [Ok(()), Err(MismatchKind::Removed)]);
    for (saved_by, verdict) in [(&a, Err(MismatchKind::Removed)), (&successor, Ok(()))] {
        let at_former_address = of_three(1);
        at_former_address
            .verifier
            .restore_removals(Removals::parse(&saved_by.verifier.removals().to_string()).unwrap());
        assert_eq!(call(&at_former_address, &a), verdict);
    }
}

#[test]
fn two_sides_that_have_removed_each_other_stay_two_clusters() {
    let [a, b] = [0, 1].map(of_three);
    remove(&a, &b);
    assert!(call(&b, &a).is_err() && knows_own_removal(&b));
    remove(&b, &a);
    assert_eq!([call(&a, &b), call(&b, &a)], [Err(MismatchKind::Removed); 2]);
    assert_eq!([&a, &b].map(knows_own_removal), [false; 2]);
}

/// Starts a node at the place of `b` with the saved holders of another process, or with an empty directory.
fn in_second_place(host: &str, before: Option<&Process>) -> Process {
    let process = start(&format!("{host}=d/s:1 a=d/r:1"), |profile| profile.cluster_name = Some("one".into()));
    if let Some(before) = before {
        process.verifier.restore_holders(Holders::parse(&before.verifier.holders().unwrap().to_string()).unwrap());
    }
    process
}

/// The member lists the node, which then holds its place and announces that.
fn admit(member: &mut Process, node: &Process) {
    member.verifier.hold_place(member.topology.own());
    member.topology = Topology::build(member.topology.own().clone(), vec![node.topology.own().clone()]).unwrap().into();
    assert_eq!(call(node, member), Ok(()));
    node.verifier.hold_place(node.topology.own());
    assert_eq!(call(node, member), Ok(()));
}

#[test]
fn a_replaced_node_is_refused_by_every_member_and_also_at_a_new_address() {
    let [mut a, b, c] = [0, 1, 2].map(of_three);
    admit(&mut a, &b);
    admit(&mut a, &in_second_place("x", None));
    assert_eq!(call(&a, &b), Err(MismatchKind::Replaced));
    assert!(!a.verifier.is_replaced() && !b.verifier.is_replaced(), "anybody can call");
    assert_eq!(call(&in_second_place("y", Some(&b)), &a), Err(MismatchKind::Replaced));
    c.verifier.hold_place(c.topology.own());
    assert_eq!([call(&c, &a), call(&b, &c)], [Ok(()), Err(MismatchKind::Replaced)]);
    assert!(b.verifier.is_replaced() && !b.verifier.hold_place(b.topology.own()));
    let exclusion = |one: &Process| one.verifier.exclusion(std::iter::empty(), Moment(0)).map(|why| why.kind);
    assert_eq!([&a, &b, &c].map(exclusion), [None, Some(MismatchKind::Replaced), None]);
    admit(&mut a, &in_second_place("b", None));
}

#[test]
fn a_holder_may_change_its_address_and_crash_before_it_saves_that() {
    let [mut a, mut holder] = [0, 1].map(of_three);
    admit(&mut a, &holder);
    for host in ["x", "y", "b", "b", "x"] {
        admit(&mut a, &in_second_place(host, Some(&holder)));
        holder = in_second_place(host, Some(&holder));
        admit(&mut a, &holder);
    }
}

#[test]
fn a_caller_that_is_no_member_replaces_nobody() {
    let ([mut a, b], stranger) = ([0, 1].map(of_three), in_second_place("x", None));
    admit(&mut a, &b);
    assert_eq!(call(&stranger, &a), Ok(()));
    assert!(stranger.verifier.hold_place(stranger.topology.own()));
    assert_eq!([call(&stranger, &a), call(&a, &stranger), call(&b, &a)], [Ok(()); 3]);
}
