//! Finds the leader and asks it, from a member or from outside. Owns what may be sent again: a call that certainly was
//! not done, or that does no harm when it is done twice. Waits for the end of an election.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::Mutex;
use thetis_meta::{MetaError, Refusal};
use tokio::time::{Instant, sleep, timeout};

use crate::leader::WORK_MAX;
use crate::link::Links;
use crate::message::{Call, Failure, Reply, Request};
use crate::session::Host;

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
}

/// Where members are, as far as anybody said so.
#[derive(Default)]
struct Known {
    leader: Option<String>,
    members: Vec<String>,
    /// Whom to ask next when nobody knows the leader.
    next: usize,
}

impl Router {
    pub(crate) fn new(links: Arc<Links>, home: Option<Host>, members: Vec<String>) -> Router {
        let known = Known { members, ..Known::default() };
        Router { links, home, known: Mutex::new(known) }
    }

    /// Has the leader do something, once.
    pub(crate) async fn call(&self, call: Call) -> Result<Reply, MetaError> {
        let deadline = Instant::now() + LEADER_WAIT_MAX;
        loop {
            let failure = match self.ask(&call).await {
                Ok(reply) => return Ok(reply),
                Err(failure) => failure,
            };
            match &failure {
                Failure::Refused(_) => return Err(unavailable(failure)),
                Failure::Unknown(_) if !call.is_repeatable() => {
                    return Err(MetaError::Unknown { cause: Arc::new(failure) });
                }
                Failure::Unknown(_) | Failure::NotLeader(_) => {}
            }
            if Instant::now() >= deadline {
                let unreached = self.links.unreached();
                let what =
                    format!("no leader was found within {LEADER_WAIT_MAX:?}: {failure}{unreached}");
                return Err(unavailable(io::Error::other(what)));
            }
            sleep(LOOK_AGAIN).await;
        }
    }

    async fn ask(&self, call: &Call) -> Result<Reply, Failure> {
        if let Some(home) = self.home.as_ref().filter(|home| home.leader.raft.is_leader()) {
            return home.leader.answer(call.clone()).await;
        }
        let Some(address) = self.leader_address() else { return Err(Failure::NotLeader(None)) };
        let answer = self.ask_at(&address, call).await;
        match &answer {
            Ok(_) => self.known.lock().leader = Some(address),
            Err(Failure::NotLeader(Some((_, elsewhere)))) => self.learn(elsewhere),
            Err(_) => self.known.lock().leader = None,
        }
        answer
    }

    async fn ask_at(&self, address: &str, call: &Call) -> Result<Reply, Failure> {
        // Nothing was said yet, so nothing was done.
        let link = self.links.take(address).await;
        let mut link = link.map_err(|_| Failure::NotLeader(None))?;
        // Longer than the leader works on it.
        let request = Request::Call(call.clone());
        let asked = timeout(WORK_MAX * 2, link.ask(&request));
        let answer = tokio::select! {
            answer = asked => answer.unwrap_or_else(|late| Err(late.into())),
            () = self.another_leads(address) => Err(io::Error::other("another member leads by now")),
        };
        let answer = answer.map_err(|error| {
            Failure::Unknown(format!("the answer of the leader at {address} was lost: {error}"))
        })?;
        self.links.put_back(address, link);
        answer
    }

    /// Returns when this member knows a leader that is not at `address`. One that is cut off answers nobody, and a node
    /// that waited for it to the end would be taken for lost, too.
    async fn another_leads(&self, address: &str) {
        let Some(home) = &self.home else { return std::future::pending().await };
        let mut metrics = home.leader.raft.metrics();
        loop {
            let is_known = {
                let metrics = metrics.borrow_watched();
                let members = &metrics.membership_config;
                let leader = metrics.current_leader.and_then(|it| members.get_node(&it).cloned());
                leader.is_some_and(|leader| leader.addr != address)
            };
            if is_known {
                return;
            }
            if metrics.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Where the leader probably is: a member knows, others try whom they know.
    pub(crate) fn leader_address(&self) -> Option<String> {
        if let Some(home) = &self.home {
            let metrics = home.leader.raft.metrics();
            let metrics = metrics.borrow_watched();
            let leader = metrics.current_leader.filter(|leader| *leader != home.member.0);
            let node = leader.and_then(|it| metrics.membership_config.get_node(&it).cloned());
            if let Some(node) = node {
                return Some(node.addr);
            }
        }
        let known = &mut *self.known.lock();
        if let Some(leader) = &known.leader {
            return Some(leader.clone());
        }
        known.next += 1;
        let count = known.members.len().max(1);
        known.members.get(known.next % count).cloned()
    }

    /// Where the leader was when it answered last, unless a call failed since.
    pub(crate) fn answered(&self) -> Option<String> {
        self.known.lock().leader.clone()
    }

    /// Remembers where somebody says that the leader is.
    fn learn(&self, leader: &str) {
        let known = &mut *self.known.lock();
        known.leader = Some(leader.to_owned());
        if known.members.len() < MEMBERS_KNOWN_MAX && !known.members.iter().any(|it| it == leader) {
            known.members.push(leader.to_owned());
        }
    }
}

pub(crate) fn unavailable(error: impl std::error::Error + Send + Sync + 'static) -> MetaError {
    Refusal::Unavailable { cause: Arc::new(error) }.into()
}
