//! One run of the Raft library over a member's files. A member begins another run after damage or a full disk; whatever
//! holds the old one keeps a view that is consistent, and that no longer advances.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::AppendEntriesRequest;
use openraft::type_config::alias::{LogIdOf, StoredMembershipOf};
use openraft::{Config, SnapshotPolicy};
use parking_lot::Mutex;
use thetis_meta::{AdaptiveTimeout, MetaError};
use thetis_types::clock::Clock;

use crate::elections::HEARTBEATS;
use crate::files::Files;
use crate::leader::Leader;
use crate::learners::Learners;
use crate::link::Links;
use crate::log::Log;
use crate::machine::{Applied, Machine};
use crate::peers::Peers;
use crate::progress::Responses;
use crate::reach::Reach;
use crate::types::{Library, MemberId, Types, unavailable};
use crate::voting::Voting;

pub(crate) struct Run {
    pub(crate) member: MemberId,
    pub(crate) leader: Leader,
    pub(crate) log: Log,
    pub(crate) links: Arc<Links>,
    pub(crate) voting: Voting,
    pub(crate) reach: Arc<Reach>,
    pub(crate) responses: Arc<Responses>,
    pub(crate) learners: Arc<Learners>,
    /// As [`crate::Options::silence`].
    pub(crate) silence: Duration,
    /// See [`crate::Member::set_unfit`].
    pub(crate) is_unfit: AtomicBool,
    /// How the metadata contradicts the leader's log.
    pub(crate) divergence: Mutex<Option<String>>,
    /// The members when the run began, from the card.
    first_members: Arc<StoredMembershipOf<Types>>,
}

impl Run {
    pub(crate) async fn start(
        files: Files,
        links: Arc<Links>,
        clock: Arc<dyn Clock>,
        silence: Duration,
    ) -> Result<Arc<Run>, MetaError> {
        let Files { log, replica, gap, .. } = files;
        let card = log.card();
        let member = card.identity.member;
        let responses = Arc::new(Responses::new(Arc::clone(&clock)));
        let applied = Applied::new(replica, clock).map_err(unavailable)?;
        let machine = Machine::new(applied.clone()).map_err(unavailable)?;
        let reach = Arc::new(Reach::new(Arc::clone(&links.timeout)));
        let learners = Arc::new(Learners::new(silence / HEARTBEATS));
        let peers = Peers {
            learners: Arc::clone(&learners),
            links: Arc::clone(&links),
            reach: Arc::clone(&reach),
            responses: Arc::clone(&responses),
        };
        let raft = Library::new(member.0, config(silence), peers, log.clone(), machine).await;
        let raft = raft.map_err(unavailable)?;
        // Until the library has served a request, its metrics may name no members and no applied entry.
        raft.with_raft_state(|_| ()).await.map_err(unavailable)?;
        if gap.is_none() && raft.voter_ids().eq([member.0]) {
            // There is nobody to wait for.
            raft.trigger().elect(false).await.map_err(unavailable)?;
        }
        let run = Run {
            member,
            leader: Leader {
                raft,
                applied,
                timeout: Arc::clone(&links.timeout),
                ending: Arc::default(),
            },
            log,
            links,
            voting: Voting::new(gap),
            reach,
            responses,
            learners,
            silence,
            is_unfit: AtomicBool::new(false),
            divergence: Mutex::new(None),
            first_members: Arc::new(card.members),
        };
        run.links.addresses.record(&run.members());
        Ok(Arc::new(run))
    }

    /// The newest members that are known here. The log knows none while it is being repaired.
    pub(crate) fn members(&self) -> Arc<StoredMembershipOf<Types>> {
        let logged = self.leader.raft.metrics().borrow_watched().membership_config.clone();
        let is_behind =
            self.voting.gap().is_some() && logged.log_id() < self.first_members.log_id();
        if is_behind { Arc::clone(&self.first_members) } else { logged }
    }

    /// How long a leader may be silent now: [`Run::silence`], or more while this member is slow.
    pub(crate) fn timeout(&self) -> Duration {
        self.links.timeout.get()
    }

    /// The voters other than this member.
    pub(crate) fn other_voters(&self) -> Vec<MemberId> {
        self.members().voter_ids().map(MemberId).filter(|voter| *voter != self.member).collect()
    }

    pub(crate) fn is_running(&self) -> bool {
        self.leader.raft.metrics().borrow_watched().running_state.is_ok()
    }

    pub(crate) fn leads(&self) -> bool {
        self.is_running() && self.leader.raft.is_leader()
    }

    pub(crate) fn known_leader(&self) -> Option<MemberId> {
        self.leader.raft.metrics().borrow_watched().current_leader.map(MemberId)
    }

    /// The leader, if that is known and is another member.
    pub(crate) fn other_leader(&self) -> Option<MemberId> {
        self.known_leader().filter(|leader| *leader != self.member && self.is_running())
    }

    /// Waits until the library has stopped; returns why.
    pub(crate) async fn ended(&self) -> String {
        let mut metrics = self.leader.raft.metrics();
        loop {
            if let Err(fatal) = &metrics.borrow_watched().running_state {
                return fatal.to_string();
            }
            if metrics.changed().await.is_err() {
                return "it has ended without a reason; see the log".to_owned();
            }
        }
    }

    /// Whether the metadata may be read: not before [`Run::diverges`] has seen a message of the leader.
    pub(crate) fn is_readable(&self) -> bool {
        self.leads() || (self.reach.was_called() && self.divergence.lock().is_none())
    }

    /// Whether the leader has another entry in the place of one that is applied here. Then a majority has forgotten that
    /// entry, as after a restore from old backups. The library would take the two histories for one.
    pub(crate) async fn diverges(&self, rpc: &AppendEntriesRequest<Types>) -> bool {
        let applied = self.leader.raft.metrics().borrow_watched().last_applied;
        let Some(applied) = applied else { return false };
        // In one log, leaders follow each other in the order of the indexes.
        let replaces = |id: &LogIdOf<Types>| {
            (id.index() <= applied.index() && id.leader_id > applied.leader_id)
                || (id.index() >= applied.index() && id.leader_id < applied.leader_id)
        };
        let sent = rpc.entries.iter().map(|entry| entry.log_id);
        if sent.chain(rpc.prev_log_id).chain(rpc.leader_commit).any(|id| replaces(&id)) {
            // The entries of a deposed leader prove nothing.
            let vote = self.leader.raft.with_raft_state(|state| *state.vote_ref()).await;
            if vote.is_ok_and(|vote| rpc.vote >= vote) {
                *self.divergence.lock() = Some(format!(
                    "the other nodes have lost entry {} of the metadata, which this node has applied",
                    applied.index()
                ));
            }
        }
        self.divergence.lock().is_some()
    }
}

fn config(silence: Duration) -> Arc<Config> {
    let longest = silence * AdaptiveTimeout::GROWTH_MAX;
    let longest_ms = u64::try_from(longest.as_millis()).unwrap_or(u64::MAX / 4).max(500);
    let config = Config {
        // These are only time limits; `elections` has the timers.
        heartbeat_interval: longest_ms,
        election_timeout_min: longest_ms * 2,
        election_timeout_max: longest_ms * 3,
        enable_elect: false,
        // A leader that was killed may have sent entries that it had not flushed. In the same term it would give their
        // places in the log to others.
        enable_leader_restore: Some(false),
        // A follower whose log was damaged gets it again; `Voting` makes that safe.
        allow_log_reversion: Some(true),
        // The member cuts its log itself, by bytes.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        ..Config::default()
    };
    Arc::new(config.validate().expect("the times are in order"))
}
