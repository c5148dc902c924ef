//! Finds the members with which a node starts: in its configuration, from a seed provider, in its files, or from the cluster.

use std::sync::{Arc, Mutex};

use dynomite_cluster::seeds::environment;
use dynomite_cluster::{MemberList, Provider, Seed, SeedProvider};
use dynomite_state::{Holders, Verifier};

use super::former_members::FormerMembers;
use super::members_file::MembersFile;
use super::moves::Moves;
use super::{arrival, duplicate_file, holders_file, identity, members, removals_file};
use crate::config::{Config, advertise};

/// The sources of the members that the node knows at its start.
pub struct Seeds {
    pub provider: Option<Provider>,
    pub verifier: Arc<Verifier>,
    /// The list as the node has found it in its file.
    pub holders: Option<Holders>,
    pub members_file: Option<MembersFile>,
    pub former: FormerMembers,
    pub moves: Arc<Mutex<Moves>>,
    pub list: MemberList,
    /// The first seeds of the configuration stand in its file. The others were added by `find`.
    pub of_file: usize,
    /// The seeds that an operator has removed. They are not in the configuration any more.
    pub removed: Vec<Seed>,
    /// The same for the entries of the seed file that have left the ring in other ways.
    pub departed: Vec<Seed>,
}

/// Adds the members that a seed provider names, or that the node has saved, to the configuration. `is_first`: this process replaces no
/// other one.
pub fn find(config: &mut Config, is_first: bool) -> anyhow::Result<Seeds> {
    let mut moves = Moves::restore(config);
    duplicate_file::check(config)?;
    let mut provider = advertise::seed_provider(config, &environment).map_err(anyhow::Error::msg)?;
    let verifier = identity::load(config, provider.is_some());
    removals_file::restore(config, &verifier);
    let holders = holders_file::load(config).inspect(|saved| verifier.restore_holders(saved.clone()));
    let provided = provider.as_mut().map(|provider| {
        provider.verifier = Some(verifier.clone());
        provider.start().inspect_err(|why| tracing::warn!("{why}; the node starts with the members of dyn_seeds"))
    });
    let provided = provided.and_then(Result::ok).unwrap_or_default();
    let listed = [&config.seeds[..], &provided].concat();
    let place = if is_first { arrival::wait(config, &verifier, &listed)? } else { None };
    place.iter().for_each(|place| moves.adopt(place, &listed, config));

    let mut removed = Vec::new();
    let mut without_removed = |mut seeds: Vec<Seed>, config: &Config| {
        removed.extend(removals_file::take_removed(&mut seeds, config, &verifier));
        seeds
    };
    config.seeds = without_removed(config.seeds.clone(), config);
    let of_file = config.seeds.len();
    // DNS and HTTP describe the present cluster, whereas a file is as old as its last copy.
    let may_be_outdated = provider.is_none() || config.seed_provider == SeedProvider::File;
    let members_file = MembersFile::of(config).filter(|_| may_be_outdated);
    let mut provided = without_removed(moves.corrected(provided, config), config);
    let saved = match (&members_file, place) {
        (None, _) => Ok(None),
        (Some(_), Some(place)) => {
            let is_own = |seed: &Seed| {
                (&seed.datacenter, &seed.rack) == (&config.datacenter, &config.rack)
                    && seed.address() == advertise::address(config, &environment)
            };
            let is_gone =
                |seed: &&Seed| !is_own(seed) && place.others.iter().all(|one| one.address() != seed.address());
            let former = FormerMembers::new(provided.iter().filter(is_gone).cloned().collect());
            Ok(Some((place.others, former)))
        }
        (Some(file), None) => file.load(),
    };
    let list = match &saved {
        _ if provider.is_some() => MemberList::Awaited,
        Ok(Some(_)) => MemberList::Loaded,
        // A node without seeds would otherwise begin a new cluster if its members do not call soon.
        Err(_) if config.seeds.is_empty() && identity::is_saved(config) => MemberList::InDoubt,
        Ok(None) | Err(_) => MemberList::None,
    };
    let saved = saved.inspect_err(|why| tracing::warn!("the saved members are not used: {why}"));
    let (saved, former) = saved.ok().flatten().unwrap_or_default();
    let departed = provided.extract_if(.., |seed| former.has(seed)).collect();
    members::add_seeds(config, provided);
    members::add_seeds(config, without_removed(saved, config));
    Ok(Seeds {
        provider,
        verifier,
        holders,
        members_file,
        former,
        moves: Arc::new(moves.into()),
        list,
        of_file,
        removed,
        departed,
    })
}
