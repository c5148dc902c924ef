//! The names under which clients ask, and the node that each name stands for.

use dynomite_ring::{Token, Topology};
use dynomite_state::sentinels::{Profile, Standing};

/// The name of a master. It stands for any node of the datacenter while the preferred ones are not ready.
#[derive(PartialEq, Eq)]
pub struct Name {
    pub text: String,
    rack: Option<String>,
    token: Option<Token>,
}

#[derive(PartialEq, Eq)]
pub struct View {
    pub own: Profile,
    /// The best node comes first. The list includes this node.
    pub nodes: Vec<(Standing, Profile)>,
    pub names: Vec<Name>,
}

impl View {
    pub fn new(own: Profile, nodes: Vec<(Standing, Profile)>, stems: &[String], topology: &Topology) -> View {
        let near = topology.nodes().filter(|(peer, _)| topology.is_near(*peer));
        let mut places: Vec<_> = near.map(|(_, node)| (&node.rack, node.tokens.first().copied())).collect();
        places.sort_unstable();
        let mut names = Vec::new();
        for stem in stems {
            names.push(Name { text: stem.clone(), rack: None, token: None });
            for places in places.chunk_by(|one, next| one.0 == next.0) {
                let rack = places[0].0;
                // Blanks separate the words of an event.
                let text = format!("{stem}-{}", rack.replace(char::is_whitespace, "-"));
                names.push(Name { text: text.clone(), rack: Some(rack.clone()), token: None });
                for ((_, token), number) in places.iter().zip(1..) {
                    names.push(Name { text: format!("{text}-{number}"), rack: Some(rack.clone()), token: *token });
                }
            }
        }
        // The name of a rack such as `a-1` wins against that of the first node of `a`.
        names.sort_by(|one, other| (&one.text, one.token).cmp(&(&other.text, other.token)));
        names.dedup_by(|one, other| one.text == other.text);
        View { own, nodes, names }
    }

    pub fn name(&self, text: &[u8]) -> Option<&Name> {
        self.names.binary_search_by(|name| name.text.as_bytes().cmp(text)).ok().map(|at| &self.names[at])
    }

    pub fn master(&self, name: &Name) -> &Profile {
        let best = self.nodes.iter().min_by_key(|(standing, node)| {
            let is_in_rack = name.rack.as_ref() == Some(&node.rack);
            (*standing, !is_in_rack, !is_in_rack || name.token != Some(node.token))
        });
        best.map_or(&self.own, |(_, node)| node)
    }

    pub fn others(&self) -> impl Iterator<Item = &(Standing, Profile)> {
        self.nodes.iter().filter(|(_, node)| node.peer != self.own.peer)
    }

    /// Returns each name that stands for another node now, with the old and the new node.
    pub fn switches<'a>(&'a self, before: &'a View) -> impl Iterator<Item = (&'a Name, &'a Profile, &'a Profile)> {
        self.names.iter().filter_map(|name| {
            let (old, new) = (before.master(before.name(name.text.as_bytes())?), self.master(name));
            (old.clients != new.clients || old.tls_clients != new.tls_clients).then_some((name, old, new))
        })
    }

    pub fn log_change(&self, before: &View) {
        for (name, old, new) in self.switches(before).filter(|(name, ..)| name.token.is_none()) {
            tracing::info!("sentinel: {} changes from {} to {}", name.text, old.clients, new.clients);
        }
    }
}
