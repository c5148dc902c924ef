//! The thread that follows the mode: it chooses, runs a writer while the node has the log, and prepares the next log otherwise.

use std::sync::Arc;
use std::time::Duration;

use dynomite_log::Settings;
use dynomite_replication::MemberJobs;
use dynomite_state::{Phase, Replicates};

use crate::choice::Chooser;
use crate::environment::{ModeEnvironment, WriterThread};
use crate::node::NodeOfLog;
use crate::plain::ToPlain;
use crate::switch::{self, Switch};
use crate::view::LogView;

pub struct Follower {
    view: LogView,
    to_plain: Arc<ToPlain>,
}

impl Follower {
    /// `fills`: plain replication would fill an empty datastore. `may_return`: the configuration lets a plain node change to
    /// the log.
    pub fn new(
        cluster: Arc<dyn ModeEnvironment>,
        jobs: Arc<MemberJobs>,
        view: LogView,
        fills: bool,
        may_return: bool,
    ) -> Follower {
        let to_plain = ToPlain { settings: cluster.log_settings(), cluster, jobs, fills, may_return };
        Follower { view, to_plain: Arc::new(to_plain) }
    }

    /// Returns when the node stops, or can never change its mode again.
    pub fn run(&self, writer: &mut impl WriterThread) -> Option<()> {
        let (cluster, settings) = (&*self.to_plain.cluster, &self.to_plain.settings);
        let (chooser, mode) = (Chooser { cluster, settings }, &cluster.shared().mode);
        if mode.phase() == Phase::Undecided {
            let started = cluster.now();
            match chooser.choose() {
                true => {
                    // The wait for other members need not be repeated.
                    let alone_time = settings.alone_time.saturating_sub(chooser.alone_since(started));
                    self.run_log(writer, alone_time, &chooser)?;
                }
                false => mode.objection().into_iter().for_each(|_| self.to_plain.begin(None)),
            }
        }
        let mut switch = self.to_plain.may_return.then(|| Switch::new(&chooser, &self.to_plain))?;
        loop {
            switch.await_log(|| writer.refuse_calls())?;
            // A joining node knows that another rack has data, so it never begins a cluster.
            let alone_time = if switch::enters_with_data(cluster) { settings.alone_time } else { Duration::MAX };
            self.run_log(writer, alone_time, &chooser)?;
        }
    }

    /// Returns when the log has ended. `None`: the node stops.
    fn run_log(&self, writer: &mut impl WriterThread, alone_time: Duration, chooser: &Chooser<'_>) -> Option<()> {
        let cluster = &*self.to_plain.cluster;
        let (is_switch, has_only_copy) = (switch::enters_with_data(cluster), switch::has_only_copy(cluster));
        let choose = || cluster.shared().mode.choose_log(cluster.now());
        writer.start(Settings { alone_time, has_only_copy, ..self.to_plain.settings.clone() }, || {
            let node = NodeOfLog::new(self.view.clone(), self.to_plain.clone());
            cluster.verifier().set_replicates(Replicates::Log);
            if !is_switch {
                choose();
            }
            node
        })?;
        if is_switch {
            switch::await_leader(cluster, &self.view);
            choose();
        }
        chooser.watch(&self.view);
        writer.await_end()
    }
}
