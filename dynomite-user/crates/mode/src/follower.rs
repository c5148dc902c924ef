//! The thread that follows the mode: it chooses, runs a writer while the node has the log, and prepares the next log otherwise.

use std::sync::Arc;
use std::time::Duration;

use dynomite_log::Settings;
use dynomite_replication::MemberJobs;
use dynomite_state::{Basis, Phase, Replicates, Rule};

use crate::choice::Chooser;
use crate::environment::{ModeEnvironment, Note, WriterThread};
use crate::members::Members;
use crate::node::NodeOfLog;
use crate::plain::ToPlain;
use crate::rejoin;
use crate::start::{Configured, Start};
use crate::switch::{self, Next, Switch};
use crate::view::LogView;

pub struct Follower {
    view: LogView,
    start: Start,
    to_plain: Arc<ToPlain>,
}

impl Follower {
    /// `fills`: plain replication would fill an empty datastore.
    pub fn new(
        cluster: Arc<dyn ModeEnvironment>,
        jobs: Arc<MemberJobs>,
        view: LogView,
        start: Start,
        fills: bool,
    ) -> Follower {
        let may_return = start.configured == Configured::Auto;
        let to_plain = ToPlain { settings: cluster.log_settings(), cluster, jobs, fills, may_return };
        Follower { view, start, to_plain: Arc::new(to_plain) }
    }

    /// Returns when the node stops, or can never change its mode again.
    pub fn run(&self, writer: &mut impl WriterThread) -> Option<()> {
        let (cluster, settings) = (&*self.to_plain.cluster, &self.to_plain.settings);
        let chooser = Chooser { cluster, start: self.start };
        let mut was_empty = self.choose(writer, &chooser, None)?;
        // No other rack has given such a node keys.
        let mut has_only_own_keys = was_empty && cluster.topology().has_one_copy();
        let mut switch = self.to_plain.may_return.then(|| Switch::new(&self.to_plain))?;
        loop {
            let must_choose = || {
                writer.refuse_calls();
                // Only a node that learns its members can have begun alone.
                let may_be_alone = self.start.gossips || self.start.has_seed_provider;
                let has_begun_alone = may_be_alone && writer.has_begun_alone() == Some(true);
                if has_begun_alone && rejoin::has_plain_cluster(cluster) {
                    writer.end_alone();
                }
                rejoin::must_choose_again(cluster, was_empty || has_begun_alone)
            };
            let next = switch.await_log(must_choose)?;
            let merges = std::mem::take(&mut has_only_own_keys);
            match next {
                Next::Enter => {
                    writer.end_alone();
                    // A joining node knows that another rack has data, so it never begins a cluster.
                    let alone_time =
                        if switch::enters_with_data(cluster) { settings.alone_time } else { Duration::MAX };
                    self.run_log(writer, alone_time, &chooser)?;
                }
                Next::Choose => {
                    rejoin::end_plain(&self.to_plain);
                    was_empty = self.choose(writer, &chooser, Some(merges))?;
                }
            }
        }
    }

    /// Takes an undecided node to its mode, and returns when that is plain: with true if it began plain with an empty datastore.
    /// `rejoins`: `Some` if it was plain until now, with true if the keys are only those of its own clients.
    fn choose(&self, writer: &mut impl WriterThread, chooser: &Chooser<'_>, rejoins: Option<bool>) -> Option<bool> {
        let (cluster, mode) = (chooser.cluster, &chooser.cluster.shared().mode);
        if mode.phase() != Phase::Undecided {
            return Some(false);
        }
        let (started, choice) = (cluster.now(), chooser.choose(rejoins.is_some(), || writer.has_begun_alone()));
        if !choice.runs_writer {
            if choice.was_empty && cluster.topology().is_alone() && self.to_plain.may_return {
                writer.begin_alone();
            }
            mode.objection().into_iter().for_each(|_| self.to_plain.begin(None));
            return Some(choice.was_empty);
        }
        let has_own_keys = if rejoins == Some(true) { rejoins } else { choice.has_begun_alone };
        if has_own_keys != Some(false) && self.to_plain.may_return {
            writer.merge_own_keys(has_own_keys.is_some());
        }
        let begins_log = !choice.had_log && !Members::of(cluster).serve_further_databases;
        let spares = cluster.has_note(Note::OnlyFirstDatabase) || begins_log && !cluster.topology().has_one_copy();
        mode.set_spares_databases(
            self.to_plain.settings.has_default_databases && spares && Rule::ForeignDatabases.holds(),
        );
        // The wait for other members need not be repeated.
        let alone_time = self.to_plain.settings.alone_time.saturating_sub(chooser.alone_since(started));
        self.run_log(writer, alone_time, chooser).map(|()| false)
    }

    /// Returns when a provisional log has ended. `None`: the node stops.
    fn run_log(&self, writer: &mut impl WriterThread, alone_time: Duration, chooser: &Chooser<'_>) -> Option<()> {
        let cluster = &*self.to_plain.cluster;
        let (is_switch, has_only_copy) = (switch::enters_with_data(cluster), switch::has_only_copy(cluster));
        let choose = || cluster.shared().mode.choose_log(cluster.now());
        let databases = cluster.shared().mode.served(self.to_plain.settings.databases);
        cluster.verifier().set_has_one_database(databases.count == 1);
        // A node may still give up a new log until that has a leader, so no member may count on it before.
        let is_new = cluster.shared().mode.phase() == Phase::Entering;
        let basis = if is_new { Basis::Guess } else { cluster.verifier().basis().unwrap_or(Basis::Guess) };
        writer.start(Settings { databases, alone_time, has_only_copy, ..self.to_plain.settings.clone() }, || {
            let node = NodeOfLog::new(self.view.clone(), self.to_plain.clone());
            cluster.verifier().announce(Replicates::Log, basis);
            if !is_switch {
                choose();
            }
            node
        })?;
        if is_switch {
            switch::await_leader(cluster, &self.view);
            choose();
            if cluster.shared().mode.phase() == Phase::Log {
                cluster.verifier().raise_basis(Replicates::Log, Basis::Own);
            }
        }
        chooser.watch(&self.view);
        writer.await_end()
    }
}
