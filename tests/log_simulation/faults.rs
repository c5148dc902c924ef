//! The schedule of a seed: episodes of faults in quick succession, each followed by a recovery.
//!
//! In one episode only one host loses state, and no other replica is being rebuilt at its start. Beyond that, writes may be lost.

use crate::clients::Clients;
use crate::datastore::Datastore;
use crate::ring::random_tokens;
use crate::world::World;

const SHAPES: &[&[usize]] = &[&[3], &[3], &[3], &[5], &[2], &[3, 1], &[2, 2], &[3, 3], &[1, 1, 1]];
/// After the faults all replicas must be ready within this time, and after the last write equal within that one.
const RECOVERY: u64 = 10_000;
const CONVERGENCE: u64 = 2000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Isolate,
    Cut,
    OneWay,
    CutDatacenter,
    Reconnect,
    /// Two nodes are cut off just when all other links work again. Only the search for a planted bug uses it.
    Exchange,
    Pause,
    /// A pause in which the node's clock stands still, so that it does not notice it.
    Suspend,
    PauseDatastore,
    Skew,
    Kill,
    Stop,
    Start,
    DatastoreDown,
    DatastoreRefuses,
    LostConnection,
    DiskFull,
    Join,
    /// A node joins in every rack at once, all with the same tokens.
    JoinEverywhere,
    Move,
    /// This one and those below lose state. A node stops in order, and has kept its log only in memory.
    StopWithoutFiles,
    DatastoreRollback,
    DatastoreEmptied,
    PowerFailure,
    DiskLost,
    /// A node comes back without its disk just when the leader is cut off, and all other links work again.
    Amnesia,
    Leave,
    /// A node dies, and is removed from the ring.
    Remove,
}

#[rustfmt::skip]
const FAULTS: &[Fault] = &[
    Fault::Isolate, Fault::Cut, Fault::OneWay, Fault::CutDatacenter, Fault::Reconnect, Fault::Pause, Fault::Suspend,
    Fault::PauseDatastore, Fault::Skew, Fault::Kill, Fault::Stop, Fault::DatastoreDown, Fault::DatastoreRefuses, Fault::LostConnection, Fault::DiskFull,
    Fault::StopWithoutFiles, Fault::DatastoreRollback, Fault::DatastoreEmptied, Fault::PowerFailure,
    Fault::DiskLost, Fault::Amnesia,
];

const CHANGES: &[Fault] =
    &[Fault::Join, Fault::Join, Fault::JoinEverywhere, Fault::Move, Fault::Move, Fault::Leave, Fault::Remove];
/// The seeds from this one on have racks of unequal nodes, and change the ring.
pub const FIRST_WITH_CHANGES: u64 = 1 << 32;
/// In seeds with this bit the clients use several databases.
pub const WITH_DATABASES: u64 = 1 << 40;

fn inject(fault: Fault, at: usize, world: &mut World) {
    tracing::info!("{} ms: {fault:?} at node {at}", world.now);
    let (count, until) = (world.nodes.len(), world.now + world.random.u64(50..2500));
    let other = (at + world.random.usize(1..count)) % count;
    match fault {
        Fault::Isolate => world.cuts.extend((0..count).flat_map(|other| [(at, other), (other, at)])),
        Fault::Cut => world.cuts.extend([(at, other), (other, at)]),
        Fault::OneWay => world.cuts.extend([(at, other)]),
        Fault::CutDatacenter => {
            let is_inside = |node: usize| world.nodes[node].place.datacenter == world.nodes[at].place.datacenter;
            let pairs = (0..count).flat_map(|one| (0..count).map(move |other| (one, other)));
            world.cuts.extend(pairs.filter(|(one, other)| is_inside(*one) != is_inside(*other)));
        }
        Fault::Reconnect => world.cuts.clear(),
        Fault::Exchange => {
            world.cuts.clear();
            [at, other].into_iter().for_each(|at| inject(Fault::Isolate, at, world));
        }
        Fault::Pause | Fault::Suspend => {
            // The node may wake in the middle of the election that replaces it, or without hearing of that.
            let until = if world.random.bool() { world.now + world.random.u64(950..1150) } else { until };
            if fault == Fault::Suspend && world.random.u8(..3) == 0 {
                inject(Fault::Isolate, at, world);
            }
            let node = &mut world.nodes[at];
            let added = until.saturating_sub(node.paused_until.max(world.now));
            node.suspended += if fault == Fault::Suspend { added } else { 0 };
            node.paused_until = node.paused_until.max(until);
        }
        Fault::PauseDatastore => world.nodes[at].datastore_paused_until = until,
        Fault::Skew => world.nodes[at].skew += world.random.i64(0..400),
        Fault::Kill => world.kill(at, true),
        Fault::Stop => world.nodes[at].is_stopping = true,
        Fault::StopWithoutFiles => (world.nodes[at].is_stopping, world.nodes[at].forgets) = (true, true),
        Fault::Start => {
            let node = &mut world.nodes[at];
            (node.is_datastore_up, node.datastore.is_refusing, node.is_disk_full) = (true, false, false);
            world.start(at);
        }
        Fault::DatastoreDown | Fault::LostConnection => {
            world.nodes[at].is_datastore_up &= fault == Fault::LostConnection;
            world.disconnect(at);
        }
        Fault::DatastoreRefuses => world.nodes[at].datastore.is_refusing = true,
        Fault::Amnesia => {
            let leader = world.leader().unwrap_or(other);
            [(Fault::DiskLost, at), (Fault::Start, at), (Fault::Reconnect, at), (Fault::Isolate, leader)]
                .into_iter()
                .for_each(|(fault, at)| inject(fault, at, world));
        }
        Fault::DiskFull => world.nodes[at].is_disk_full = true,
        Fault::Join | Fault::JoinEverywhere | Fault::Move => {
            let tokens = random_tokens(&mut world.random);
            match fault {
                Fault::Join => world.join(at, tokens),
                Fault::Move => world.begin_to_move(at, tokens),
                _ => (0..count).for_each(|beside| world.join(beside, tokens.clone())),
            }
        }
        Fault::Leave => world.nodes[at].place.leaves = world.nodes[at].writer.is_some(),
        Fault::Remove => world.remove(at),
        Fault::DatastoreRollback | Fault::DatastoreEmptied | Fault::PowerFailure | Fault::DiskLost => {
            if matches!(fault, Fault::PowerFailure | Fault::DiskLost) {
                world.kill(at, false);
                world.lose_files(at, fault == Fault::PowerFailure);
            }
            world.disconnect(at);
            // The datastore may be on another host.
            let is_kept = matches!(fault, Fault::PowerFailure | Fault::DiskLost) && world.random.u8(..3) == 0;
            let node = &mut world.nodes[at];
            match node.saves.pop_back().filter(|_| matches!(fault, Fault::DatastoreRollback | Fault::PowerFailure)) {
                _ if is_kept => {}
                Some(saved) => node.datastore = saved,
                None => node.datastore = Datastore::new(world.random.u64(..)),
            }
            node.saves = [node.datastore.clone()].into();
        }
    }
}

/// Runs the world until the condition holds. Returns false if it does not within this time.
fn run(
    world: &mut World,
    clients: &mut Clients,
    limit: u64,
    is_done: impl Fn(&World, &Clients) -> bool,
) -> Result<bool, String> {
    for _ in 0..limit {
        world.step();
        clients.step(world)?;
        if world.now.is_multiple_of(20) && is_done(world, clients) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn stuck(what: &str, world: &World) -> String {
    let status = |node: &crate::world::Node| format!("\n{:?}", node.writer.as_ref().map(dynomite_log::Writer::status));
    format!("{what}{}", world.nodes.iter().map(status).collect::<String>())
}

/// Returns the tokens of one to three nodes, and of two spare ones.
fn random_rack(random: &mut fastrand::Rng) -> Vec<Vec<u32>> {
    let mut nodes: Vec<Vec<u32>> = Vec::new();
    for _ in 0..random.usize(1..4) {
        let tokens = random_tokens(random);
        nodes.extend(nodes.iter().flatten().all(|token| !tokens.contains(token)).then_some(tokens));
    }
    [nodes, vec![Vec::new(); 2]].concat()
}

/// With `focus` only these faults occur.
pub fn play(seed: u64, focus: &[Fault]) -> Result<(), String> {
    let mut random = fastrand::Rng::with_seed(seed);
    let racks = SHAPES[random.usize(..SHAPES.len())];
    let mut kinds: Vec<Fault> = (0..random.usize(2..7)).map(|_| FAULTS[random.usize(..FAULTS.len())]).collect();
    let has_changes = seed & !WITH_DATABASES >= FIRST_WITH_CHANGES;
    if has_changes {
        kinds.extend((0..random.usize(2..8)).map(|_| CHANGES[random.usize(..CHANGES.len())]));
    }
    if !focus.is_empty() {
        kinds = focus.to_vec();
    }
    kinds.extend([Fault::Start, Fault::Start, Fault::Reconnect]);
    tracing::info!("racks {racks:?}, faults {kinds:?}");
    let mut world =
        if has_changes { World::with_tokens(random, racks, random_rack) } else { World::new(random, racks) };
    let mut clients = Clients::new(&mut world, seed & WITH_DATABASES != 0);
    for _ in 0..world.random.usize(1..4) {
        if !run(&mut world, &mut clients, RECOVERY, |world, _| world.is_settled(false))? {
            return Err(stuck("the replicas do not become ready", &world));
        }
        run(&mut world, &mut clients, 600, |_, _| false)?;
        let (began, members) = (world.now, world.members());
        let lossy = members[world.random.usize(..members.len())];
        let pause = [40, 300, 1800][world.random.usize(..3)];
        for _ in 0..world.random.usize(2..10) {
            let (fault, at) = (kinds[world.random.usize(..kinds.len())], world.random.usize(..world.nodes.len()));
            let members = world.members();
            let at = world.leader().filter(|_| world.random.bool()).unwrap_or(members[at % members.len()]);
            let loses_state = fault as u8 >= Fault::StopWithoutFiles as u8;
            let datacenter = world.nodes[lossy].place.datacenter;
            let loses_log = matches!(
                fault,
                Fault::PowerFailure | Fault::DiskLost | Fault::Amnesia | Fault::StopWithoutFiles | Fault::Remove
            );
            if loses_log || fault == Fault::Leave && clients.has_one_rack(datacenter) {
                clients.excuse_since(began - 300, datacenter);
            }
            inject(fault, if loses_state { lossy } else { at }, &mut world);
            let time = world.random.u64(1..pause);
            run(&mut world, &mut clients, time, |_, _| false)?;
        }
        world.cuts.clear();
        // A node that stops ends within two seconds.
        if !run(&mut world, &mut clients, 2000, |world, _| {
            world.nodes.iter().all(|node| !node.is_stopping || node.writer.is_none())
        })? {
            (0..world.nodes.len())
                .filter(|at| world.nodes[*at].is_stopping)
                .collect::<Vec<_>>()
                .into_iter()
                .for_each(|at| world.kill(at, true));
        }
        (0..world.nodes.len()).for_each(|at| inject(Fault::Start, at, &mut world));
        let resumes =
            world.nodes.iter().map(|node| node.paused_until.max(node.datastore_paused_until)).max().unwrap_or(0);
        let time = resumes.saturating_sub(world.now) + 300;
        run(&mut world, &mut clients, time, |_, _| false)?;
    }
    clients.is_stopped = true;
    if !run(&mut world, &mut clients, RECOVERY, |world, clients| {
        world.is_settled(false) && clients.unanswered().is_empty()
    })? {
        return Err(stuck(
            &format!("the replicas do not become ready, or do not answer {:?}", clients.unanswered()),
            &world,
        ));
    }
    run(&mut world, &mut clients, CONVERGENCE, |_, _| false)?;
    if !world.is_settled(true) {
        return Err(stuck("the replicas do not come to rest", &world));
    }
    let millis = (0..world.nodes.len()).map(|at| world.wall_millis(at)).max().unwrap_or(0);
    world.equal_racks(millis, |datastore| clients.check(datastore, millis)).map(drop)
}
