//! The main loop of a node. After each change in metadata, it compares the terms with the shards that the node serves, and
//! starts what is due: opening a shard, letting it go, or a takeover.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use thetis_catalog::View;

use crate::confirmed::Confirmed;
use crate::fitness::FitnessWatch;
use crate::health::ShardOpenings;
use crate::local::LocalNode;
use crate::presence::miss_others;
use crate::records::State;
use crate::served::Served;
use crate::server::ShardServer;
use crate::standing::Standing;
use crate::state_watch::StateWatch;
use crate::takeover::TakeoverRunner;
use crate::time::TimeKeeper;
use crate::twin::TwinWatch;

/// Brings the shards of this node in line with metadata.
pub(crate) struct ShardReconciler {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) server: Arc<ShardServer>,
    pub(crate) takeovers: Arc<TakeoverRunner>,
    pub(crate) twin_watch: Arc<TwinWatch>,
    pub(crate) fitness: Arc<FitnessWatch>,
    pub(crate) time_keeper: Arc<TimeKeeper>,
    pub(crate) openings: Arc<ShardOpenings>,
    pub(crate) standing: Arc<Standing>,
    /// Only with external metadata.
    pub(crate) confirmed: Option<Confirmed>,
}

impl ShardReconciler {
    /// Runs until the node leaves.
    pub(crate) fn run(self: &Arc<Self>) {
        let mut watch = StateWatch::default();
        let mut missed = BTreeSet::new();
        while !self.local.is_over() {
            match watch.renew(&self.local) {
                Ok((before, state)) => {
                    self.standing.note_read();
                    self.twin_watch.note_twin(&state);
                    self.act(&state);
                    self.twin_watch.settle_twin(&state);
                    let served = self.server.all_served();
                    miss_others(&self.local, &served, &mut missed, &before, &state);
                }
                Err(error) => {
                    tracing::warn!(%error, "could not read the state of the cluster");
                    self.let_go_of_fenced();
                }
            }
            watch.wait(&self.local);
        }
    }

    /// The view for this node's catalog.
    pub(crate) fn view_of(&self, state: &State) -> View {
        let mut view = state.view();
        if let Some(confirmed) = &self.confirmed {
            confirmed.mark(&mut view, state);
        }
        view
    }

    /// Stops serving the shards whose replicas have told this node of a later leader. Metadata would, if it responded.
    fn let_go_of_fenced(&self) {
        let state = self.local.state();
        let (fenced, others): (Vec<_>, Vec<_>) =
            self.server.all_served().into_iter().partition(|served| served.disk.is_stopped());
        // An opening that has failed for lack of metadata leaves nothing to fence, and clients would keep coming here.
        let has_given_up = state.terms.iter().any(|(shard, (term, _))| {
            term.owner == Some(self.local.me)
                && !term.without_journal
                && self.server.has_begun(*shard, term.epoch)
        });
        if (has_given_up || !fenced.is_empty())
            && others.is_empty()
            && let Some(view) = self.view_of(&state).abandoned_by(self.local.me)
        {
            self.server.catalog.set_view(view);
        }
        for served in fenced {
            self.begin_letting_go(served, &state);
        }
    }

    fn act(self: &Arc<Self>, state: &Arc<State>) {
        self.server.catalog.set_view(self.view_of(state));
        let now = self.local.now();
        self.server.absences.follow(state, now);
        // A later leader may have retired a shard while this node was cut off.
        let is_barred = self.server.storage.is_fenced() || self.twin_watch.is_displaced();
        let is_ended = |it: &Arc<Served>| is_barred || state.retired.contains_key(&it.shard);
        for served in self.server.all_served().into_iter().filter(is_ended) {
            served.disk.stop();
            self.begin_letting_go(served, state);
        }
        let mut unopened = Vec::new();
        for (&shard, (term, version)) in state.terms.iter().filter(|_| !is_barred) {
            let is_mine = term.owner == Some(self.local.me);
            let served = self.server.served(shard);
            let is_open = served.as_ref().is_some_and(|it| it.is_open.load(Ordering::Relaxed));
            if is_mine && !is_open && !term.without_journal {
                unopened.push(shard);
            }
            if let Some(served) = served {
                // Oxia may give a record another version when it splits a shard. The old one guards nothing then.
                let is_current =
                    is_mine && served.epoch == term.epoch && served.guard.version == *version;
                let is_to_reopen = served.is_to_reopen(state)
                    || served.store().is_some_and(|it| crate::storage::is_bookkeeper_back(&it));
                if is_current && !served.has_stopped() && !is_to_reopen {
                    served.readdress(state);
                    self.server.offer(served, state);
                } else {
                    if is_current && served.has_stopped() {
                        self.fitness.note_failure(shard, term.epoch);
                        self.local.stop_replica_if_broken(&served);
                    }
                    // SUBTLE: an opening under way ends first. Otherwise it could give its streams to the catalog after
                    // they were taken out.
                    served.disk.stop();
                    self.begin_letting_go(served, state);
                }
                continue;
            }
            let is_past = self.server.has_begun(shard, term.epoch);
            let is_due = self.takeovers.is_due_to_take_over(shard, term, state);
            if is_mine && !is_past {
                let (term, version) = (term.clone(), *version);
                let reconciler = Arc::clone(self);
                self.server.begin(shard, state, move |server, state| {
                    reconciler.time_keeper.seek_agreed_time(state);
                    let served = server.serve(shard, &term, version, state);
                    reconciler.openings.note(shard, &served);
                    served.inspect_err(|_| reconciler.fitness.note_failure(shard, term.epoch))
                });
            } else if (is_mine && is_past) || is_due {
                let takeovers = Arc::clone(&self.takeovers);
                self.server.begin(shard, state, move |_, state| takeovers.take_over(shard, state));
            }
        }
        self.openings.follow(&unopened, self.local.me, state, now);
    }

    fn begin_letting_go(&self, served: Arc<Served>, state: &Arc<State>) {
        self.server.begin(served.shard, state, move |server, _| {
            server.let_go(&served);
            Ok(())
        });
    }
}
