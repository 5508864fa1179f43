//! Applies the log to a member's state. Owns the position and what is told to those who wait for it; the state itself
//! is [`Replica`].

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, TryStreamExt as _};
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot, SnapshotMeta};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use parking_lot::Mutex;
use thetis_meta::replica::{Command, CommandOutcome, Incoming, Replica, View};
use thetis_meta::{LeaseId, Leases};
use thetis_types::clock::Clock;
use tokio::sync::watch;
use tokio::task::block_in_place;

use crate::types::{LeaderId, Position, Types, encode};

/// Bytes of commands that are applied before the state is flushed without being asked.
const UNFLUSHED_COMMANDS_MAX: u64 = 4096;

/// How much later a slow leader may end a lease.
const POSTPONED_MAX: Duration = Duration::from_secs(20);

/// The time of leases, which counts at the leader only.
struct Time {
    leases: Leases,
    /// Whose time it is.
    of: Option<LeaderId>,
}

/// What others see of the state machine.
#[derive(Clone)]
pub(crate) struct Applied {
    pub(crate) replica: Arc<Replica>,
    leases: Arc<Mutex<Time>>,
    pub(crate) clock: Arc<dyn Clock>,
    /// Index of the last entry that is applied.
    pub(crate) index: Arc<watch::Sender<u64>>,
}

/// The state machine.
pub(crate) struct Machine {
    state: Applied,
    position: Position,
    unflushed: u64,
}

/// A snapshot on its way: read from here, or received.
pub(crate) enum SnapshotRows {
    /// What this member had applied at some moment.
    Here(Box<View>),
    /// What another one had.
    Received(Incoming),
}

impl Applied {
    pub(crate) fn new(replica: Arc<Replica>, clock: Arc<dyn Clock>) -> io::Result<Applied> {
        let position = Position::of(&replica.position().map_err(io::Error::other)?)?;
        let mut leases = Leases::default();
        leases.reset(replica.leases().map_err(io::Error::other)?, clock.monotonic());
        let index = position.applied.map_or(0, |applied| applied.index());
        Ok(Applied {
            replica,
            leases: Arc::new(Mutex::new(Time { leases, of: None })),
            clock,
            index: Arc::new(watch::Sender::new(index)),
        })
    }

    fn publish(&self, applied: Option<LogIdOf<Types>>) {
        self.index.send_replace(applied.map_or(0, |applied| applied.index()));
    }

    fn keep_time(&self, command: &Command, answer: &CommandOutcome) {
        let leases = &mut self.leases.lock().leases;
        match (command, answer) {
            (Command::Grant(ttl), CommandOutcome::Granted(lease)) => {
                leases.begin(*lease, *ttl, self.clock.monotonic());
            }
            (Command::End(ended), _) => ended.iter().for_each(|lease| leases.end(*lease)),
            _ => {}
        }
    }
}

/// Leases, for the leader.
impl Applied {
    /// Gives every lease its full time if another leader kept it until now.
    pub(crate) fn keep_time_of(&self, leader: LeaderId) {
        let time = &mut *self.leases.lock();
        if time.of != Some(leader) {
            time.leases.restart(self.clock.monotonic());
            time.of = Some(leader);
        }
    }

    /// Does not count `delay` against the leases.
    pub(crate) fn postpone_leases(&self, delay: Duration) {
        self.leases.lock().leases.postpone(delay, POSTPONED_MAX, self.clock.monotonic());
    }

    /// Leases whose time is over.
    pub(crate) fn lapsed(&self) -> Vec<LeaseId> {
        self.leases.lock().leases.lapsed(self.clock.monotonic())
    }

    /// Begins the time of a lease anew unless it is over.
    pub(crate) fn renew(&self, lease: LeaseId) {
        let _ = self.leases.lock().leases.renew(lease, self.clock.monotonic());
    }

    /// Whether there is such a lease, and its time is not over.
    pub(crate) fn is_alive(&self, lease: LeaseId) -> bool {
        self.leases.lock().leases.is_alive(lease, self.clock.monotonic())
    }
}

impl Machine {
    pub(crate) fn new(state: Applied) -> io::Result<Machine> {
        let position = Position::of(&state.replica.position().map_err(io::Error::other)?)?;
        Ok(Machine { state, position, unflushed: 0 })
    }
}

/// A view and what it is a view of; nothing for a member that has applied nothing.
fn view(replica: &Replica) -> io::Result<Option<SnapshotOf<Types, SnapshotRows>>> {
    let view = replica.view().map_err(io::Error::other)?;
    let position = Position::of(view.position())?;
    Ok(position.applied.map(|applied| Snapshot {
        meta: SnapshotMeta { last_log_id: Some(applied), last_membership: position.members },
        snapshot: SnapshotRows::Here(Box::new(view)),
    }))
}

/// Flushes the state: only then may the log forget what led to it.
pub(crate) struct Flush {
    replica: Arc<Replica>,
}

impl RaftSnapshotBuilder<Types> for Flush {
    type SnapshotData = SnapshotRows;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, SnapshotRows>> {
        let taken = view(&self.replica)?;
        block_in_place(|| self.replica.flush()).map_err(io::Error::other)?;
        taken.ok_or_else(|| io::Error::other("nothing is applied yet"))
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = SnapshotRows;
    type SnapshotBuilder = Flush;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok((self.position.applied, self.position.members.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let (mut commands, mut waiting) = (Vec::new(), Vec::new());
        while let Some((entry, responder)) = entries.try_next().await? {
            let command = self.position.advance(entry);
            waiting.push((command.is_some(), responder));
            commands.extend(command);
        }
        let position = encode(&self.position);
        self.unflushed += waiting.len() as u64;
        let replica = &self.state.replica;
        let applied = block_in_place(|| {
            let applied = replica.apply(&commands, &position)?;
            if self.unflushed > UNFLUSHED_COMMANDS_MAX {
                self.unflushed = 0;
                replica.flush()?;
            }
            Ok::<_, thetis_meta::MetaError>(applied)
        });
        let applied = applied.map_err(io::Error::other)?;
        for (command, answer) in commands.iter().zip(&applied.answers) {
            self.state.keep_time(command, answer);
        }
        self.state.publish(self.position.applied);
        let mut answers = applied.answers.into_iter();
        for (is_command, responder) in waiting {
            let answer = if is_command { answers.next() } else { None };
            if let Some(responder) = responder {
                responder.send(answer);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Flush {
        Flush { replica: Arc::clone(&self.state.replica) }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        snapshot: SnapshotRows,
    ) -> io::Result<()> {
        let SnapshotRows::Received(incoming) = snapshot else {
            return Err(io::Error::other("a view of the own state is no snapshot to install"));
        };
        let position =
            Position { applied: meta.last_log_id, members: meta.last_membership.clone() };
        let replica = &self.state.replica;
        block_in_place(|| replica.replace(incoming, &encode(&position)))
            .map_err(io::Error::other)?;
        self.position = position;
        let leases = replica.leases().map_err(io::Error::other)?;
        self.state.leases.lock().leases.reset(leases, self.state.clock.monotonic());
        self.state.publish(meta.last_log_id);
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<SnapshotOf<Types, SnapshotRows>>> {
        view(&self.state.replica)
    }
}
