//! Finds the leader and asks it, from a member or from outside. Owns what may be sent again: a call that certainly was
//! not done, or that does no harm when it is done twice. Waits for the end of an election.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::Mutex;
use thetis_meta::MetaError;
use thetis_meta::replica::Command;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::leader::WORK_MAX;
use crate::link::Links;
use crate::message::{Call, Failure, MembersChange, REMOVED, Reply, Request};
use crate::run::Run;
use crate::session::Host;
use crate::types::{MemberId, unavailable};

/// How long a call may wait for a leader. An election is over within 3 s.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(10);

/// Pause before the leader is looked for again.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// Addresses of members that a node remembers.
const MEMBERS_KNOWN_MAX: usize = 64;

/// The way to the leader.
pub(crate) struct Router {
    pub(crate) links: Arc<Links>,
    /// The member that this node is, if it is one.
    home: Option<Host>,
    known: Mutex<Known>,
    is_stopped: watch::Sender<bool>,
}

/// Where members are, as far as anybody said so.
#[derive(Default)]
struct Known {
    leader: Option<String>,
    members: Vec<String>,
    /// Whom to ask next when nobody knows the leader.
    next: usize,
    /// Whether the last attempt reached nobody. Another member may know where the leader is now.
    is_lost: bool,
}

impl Router {
    pub(crate) fn new(links: Arc<Links>, home: Option<Host>, members: Vec<String>) -> Router {
        let known = Known { members, ..Known::default() };
        Router { links, home, known: Mutex::new(known), is_stopped: watch::Sender::new(false) }
    }

    /// Makes all present and later calls fail.
    pub(crate) fn stop(&self) {
        self.is_stopped.send_replace(true);
    }

    /// Returns after [`Router::stop`], with the reason for callers.
    pub(crate) async fn stopped(&self) -> io::Error {
        let _ = self.is_stopped.subscribe().wait_for(|is_stopped| *is_stopped).await;
        io::Error::other("this node is stopping")
    }

    /// Has the leader do something, once.
    pub(crate) async fn call(&self, call: Call) -> Result<Reply, MetaError> {
        let is_harmless = call.is_harmless() || *self.is_stopped.borrow();
        tokio::select! {
            biased;
            why = self.stopped() => Err(match is_harmless {
                true => unavailable(why),
                false => MetaError::Unknown { cause: Arc::new(why) },
            }),
            reply = self.call_leader(call) => reply,
        }
    }

    /// Asks the leader once whether it has removed `member`. One of 0.3.0 does not tell.
    pub(crate) async fn is_removed(&self, member: MemberId, address: &str) -> bool {
        let asked = Call::Members(MembersChange::Move(member, address.to_owned()));
        matches!(self.ask(&asked).await, Err(Failure::Refused(why)) if why == REMOVED)
    }

    async fn call_leader(&self, call: Call) -> Result<Reply, MetaError> {
        let deadline = Instant::now() + LEADER_WAIT_MAX;
        let mut may_be_done = false;
        loop {
            let failure = match self.ask(&call).await {
                Ok(reply) => return Ok(reply),
                Err(failure) => failure,
            };
            may_be_done |= matches!(failure, Failure::Unknown(_)) && !call.is_harmless();
            let failed = |why: io::Error| match may_be_done {
                true => MetaError::Unknown { cause: Arc::new(why) },
                false => unavailable(why),
            };
            if matches!(failure, Failure::Refused(_)) || may_be_done && !call.is_repeatable() {
                return Err(failed(io::Error::other(failure)));
            }
            if Instant::now() >= deadline {
                let unreached = self.links.unreached();
                let what =
                    format!("no leader was found within {LEADER_WAIT_MAX:?}: {failure}{unreached}");
                return Err(failed(io::Error::other(what)));
            }
            sleep(LOOK_AGAIN).await;
        }
    }

    async fn ask(&self, call: &Call) -> Result<Reply, Failure> {
        let run = self.home.as_ref().map(Host::run);
        if let Some(run) = &run {
            if run.leads() {
                return run.leader.answer(call.clone()).await;
            }
            let keeps_lease = matches!(call, Call::Renew(_) | Call::Change(Command::Grant(_)));
            if keeps_lease && run.reach.is_uncalled() {
                return Err(Failure::NotLeader(None));
            }
        }
        let leader = run.as_ref().and_then(|run| run.known_leader());
        let Some(address) = self.leader_address() else { return Err(Failure::NotLeader(None)) };
        let replaced = self.another_leads(run.as_deref(), leader, &address);
        let answer = self.ask_at(&address, call, replaced).await;
        match &answer {
            Ok(_) => self.known.lock().leader = Some(address),
            Err(Failure::NotLeader(Some((member, recorded)))) => self.learn(*member, recorded),
            Err(_) => self.known.lock().leader = None,
        }
        answer
    }

    async fn ask_at(
        &self,
        address: &str,
        call: &Call,
        replaced: impl Future<Output = ()>,
    ) -> Result<Reply, Failure> {
        let mut replaced = std::pin::pin!(replaced);
        // Nothing was said yet, so nothing was done.
        let link = tokio::select! {
            link = self.links.take(address, None) => link,
            () = &mut replaced => return Err(Failure::NotLeader(None)),
        };
        self.known.lock().is_lost = link.is_err();
        let mut link = link.map_err(|_| Failure::NotLeader(None))?;
        // Longer than the leader works on it.
        let request = Request::Call(call.clone());
        let asked = timeout(WORK_MAX * 2, link.ask(&request));
        let answer = tokio::select! {
            answer = asked => answer.unwrap_or_else(|late| Err(late.into())),
            () = replaced => Err(io::Error::other("another member leads by now")),
        };
        let answer = answer.map_err(|error| {
            Failure::Unknown(format!("the response of the leader at {address} was lost: {error}"))
        })?;
        // A member that names this address as the leader's was reached by a stale name.
        if !matches!(&answer, Err(Failure::NotLeader(Some((_, leader)))) if leader == address) {
            self.links.put_back(address, link);
        }
        answer
    }

    /// Returns when this member knows a leader other than `before` that is not at `address`. One that is cut off answers
    /// nobody, and a node that waited for it to the end would be taken for lost, too.
    async fn another_leads(&self, run: Option<&Run>, before: Option<MemberId>, address: &str) {
        let Some(run) = run else { return std::future::pending().await };
        let mut metrics = run.leader.raft.metrics();
        loop {
            let leader = metrics.borrow_watched().current_leader.map(MemberId);
            let new = leader.filter(|_| leader != before);
            if new.and_then(|it| self.links.addresses.of(it)).is_some_and(|at| at != address) {
                return;
            }
            if metrics.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Where the leader probably is: a member knows, others try whom they know.
    pub(crate) fn leader_address(&self) -> Option<String> {
        let is_lost = std::mem::take(&mut self.known.lock().is_lost);
        let leader = self.home.as_ref().and_then(|home| home.run().other_leader());
        let address = leader.and_then(|leader| self.links.addresses.of(leader));
        if let Some(address) = address.filter(|_| !is_lost).or_else(|| self.answered()) {
            return Some(address);
        }
        let addresses = self.addresses();
        let known = &mut *self.known.lock();
        known.next += 1;
        addresses.iter().nth(known.next % addresses.len().max(1)).cloned()
    }

    /// All addresses at which a member may be.
    pub(crate) fn addresses(&self) -> BTreeSet<String> {
        let mut addresses = self.links.addresses.all();
        addresses.extend(self.known.lock().members.iter().cloned());
        addresses
    }

    /// Where the leader was when it answered last, unless a call failed since.
    pub(crate) fn answered(&self) -> Option<String> {
        self.known.lock().leader.clone()
    }

    /// Remembers where somebody says that the leader is.
    fn learn(&self, member: MemberId, leader: &str) {
        let seen = self.links.addresses.of(member);
        let known = &mut *self.known.lock();
        known.leader = seen.or_else(|| Some(leader.to_owned()));
        if known.members.len() < MEMBERS_KNOWN_MAX && !known.members.iter().any(|it| it == leader) {
            known.members.push(leader.to_owned());
        }
    }
}
