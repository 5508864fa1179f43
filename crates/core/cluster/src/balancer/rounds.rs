//! When the planning node acts. Load, full disks and uneven replicas are acted on only after three rounds in a row, and a
//! partition that has moved rests.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use thetis_types::{StreamId, map_of, set_of};

use crate::Error;
use crate::host::BalancerSettings;
use crate::planner::{self, PlannedMove, Reason, Steps};
use crate::records::{Purpose, State};
use crate::relocate::MovePlanner;
use crate::relocate::picture::{LoadSurvey, SurveyDetail};

/// Rounds in a row in which something must be seen. After a move, the third has measurements that all began after it.
const ROUNDS_MIN: u32 = 3;

/// How long partitions stay in a closed shard while a node is not ready to take its share, such as a replacement.
const READY_WAIT_MAX: Duration = Duration::from_secs(10);

/// For how many rounds in a row each node has been among some.
#[derive(Default)]
struct Streaks(BTreeMap<u32, u32>);

impl Streaks {
    /// Returns whether one of `nodes` has lasted.
    fn note(&mut self, nodes: BTreeSet<u32>) -> bool {
        let longer = |node| (node, self.0.get(&node).map_or(1, |rounds| rounds.saturating_add(1)));
        self.0 = map_of(nodes.into_iter().map(longer));
        self.0.values().any(|rounds| *rounds >= ROUNDS_MIN)
    }
}

/// Times are those of the monotonic clock.
#[derive(Default)]
pub(super) struct Rounds {
    uneven: Streaks,
    full: Streaks,
    busy: Streaks,
    /// The nodes that took partitions in the last round.
    takers: BTreeSet<u32>,
    /// Partitions that moved before this do not rest: they were placed for other nodes, or without knowing their load.
    rest_from: Duration,
    /// Since when a node that should take partitions is not ready.
    unready_since: Option<Duration>,
}

impl Rounds {
    /// Plans after a new measurement.
    pub(super) fn round(
        &mut self,
        mover: &MovePlanner,
        settings: &BalancerSettings,
        state: &State,
    ) -> Result<(), Error> {
        let is_ready = self.are_nodes_ready(mover, state);
        let are_all_open = state.terms.keys().all(|shard| state.purpose(*shard) == Purpose::Open);
        if !is_ready || (!settings.is_automatic && are_all_open) {
            // Asking keeps the nodes' periods in step, for a command that comes later.
            mover.load.reports(false, state);
            return Ok(());
        }
        let takers = set_of(state.alive.iter().copied().filter(|it| state.target(*it).is_some()));
        if std::mem::replace(&mut self.takers, takers) != self.takers {
            self.rest_from = mover.local.now();
        }
        let survey = mover.survey(SurveyDetail::Reported(&self.resting(mover)), state)?;
        let mut steps = Steps::default();
        if settings.is_automatic {
            let is_draining = state.statuses.values().any(|status| status.draining > 0);
            steps.load = self.uneven.note(survey.picture.uneven_nodes());
            steps.disks = self.full.note(survey.picture.full_disks()) && !is_draining;
            self.even_replicas(mover, &survey, state)?;
        }
        self.request(mover, &planner::plan(&survey.picture, steps))
    }

    /// Empties closed shards between two rounds.
    pub(super) fn evacuate(&mut self, mover: &MovePlanner, state: &State) -> Result<(), Error> {
        if !self.are_nodes_ready(mover, state) {
            return Ok(());
        }
        let survey = mover.survey(SurveyDetail::Reported(&BTreeSet::new()), state)?;
        self.request(mover, &planner::plan(&survey.picture, Steps::default()))
    }

    fn request(&mut self, mover: &MovePlanner, moves: &[PlannedMove]) -> Result<(), Error> {
        if !moves.is_empty() {
            self.uneven = Streaks::default();
            self.full = Streaks::default();
        }
        if moves.iter().any(|planned| matches!(planned.reason, Reason::Closed(_))) {
            let interval = mover.history.lock().settings.interval;
            self.rest_from = mover.local.now().saturating_add(2 * interval);
        }
        mover.request(moves)
    }

    fn resting(&self, mover: &MovePlanner) -> BTreeSet<StreamId> {
        let shared = mover.history.lock();
        set_of(shared.moved_at.iter().filter(|(_, at)| **at > self.rest_from).map(|it| *it.0))
    }

    /// Whether each node that stays takes partitions, or has been waited for long enough.
    fn are_nodes_ready(&mut self, mover: &MovePlanner, state: &State) -> bool {
        let now = mover.local.now();
        let mut staying = state.alive.iter().filter(|it| state.may_lead(**it));
        if staying.all(|it| state.target(*it).is_some()) {
            self.unready_since = None;
            return true;
        }
        now.saturating_sub(*self.unready_since.get_or_insert(now)) >= READY_WAIT_MAX
    }

    /// Moves replicas while no others are being made, so that copying does not compete with a repair.
    fn even_replicas(
        &mut self,
        mover: &MovePlanner,
        survey: &LoadSurvey,
        state: &State,
    ) -> Result<(), Error> {
        let is_busy = self.busy.note(set_of(survey.picture.is_busy().then_some(mover.local.me)));
        if !state.terms.keys().all(|shard| state.is_settled(*shard)) {
            return Ok(());
        }
        let mut moves = survey.replica_moves(is_busy, state);
        // One for each shard and each taker at a time. Later ones may count on earlier ones.
        let (mut shards, mut takers) = (BTreeSet::new(), BTreeSet::new());
        let first = moves.iter().take_while(|it| shards.insert(it.shard) && takers.insert(it.to));
        moves.truncate(first.count());
        mover.wish(&moves, state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_one_node_shows_three_times_in_a_row_has_lasted() {
        let mut streaks = Streaks::default();
        let rounds: [&[u32]; 8] = [&[1], &[1], &[], &[1], &[1, 2], &[2], &[2, 3], &[3]];
        let lasted = rounds.map(|nodes| streaks.note(nodes.iter().copied().collect()));
        assert_eq!(lasted, [false, false, false, false, false, false, true, false]);
    }
}
