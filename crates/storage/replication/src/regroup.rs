//! Regrouping on all replicas at once, each from its own files (`docs/design/regrouping.md`). Owns both ends of the
//! connection that carries the plan. If a follower turns out to lack a new file, it fails that change and catches up as
//! usual.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use thetis_journal::disk::RegroupReplicas;
use thetis_journal::{Disk, RegroupError, Regrouped, build_regrouped};
use thetis_types::sync::Mutex;
use thetis_types::{map_of, thread};

use crate::change_order::{Link, Order};
use crate::ids::ReplicaId;
use crate::network::{SILENCE_MAX, Socket};
use crate::peer::Peer;
use crate::replica::Replica;
use crate::replicator::{Replicator, plain};
use crate::request::unexpected;
use crate::wire::{self, Change, Data, Receiver, Refusal, Request, Response};

/// How long the leader waits for one follower. It must ping the other followers again before they time out.
const FOLLOWER_WAIT_MAX: Duration = Duration::from_secs(SILENCE_MAX.as_secs() / 3);

/// The leader's connections to its followers during one regrouping.
pub(crate) struct Followers {
    replicator: Arc<Replicator>,
    /// The connection to each follower, with the follower's address.
    sockets: BTreeMap<ReplicaId, (String, Arc<dyn Socket>)>,
    bytes_per_second: u64,
}

/// The nodes of the followers. Fails unless all are in sync, because a lagging one would need a copy of each new
/// file.
fn in_sync(order: &Order) -> io::Result<BTreeMap<ReplicaId, Peer>> {
    if order.ended.is_some() || !order.links.values().all(Link::keeps_up) {
        return Err(io::Error::new(io::ErrorKind::WouldBlock, "a replica is not in sync"));
    }
    Ok(map_of(order.links.iter().map(|(replica, link)| (*replica, link.peer()))))
}

/// Waits briefly until the available followers have all changes so far. Returns whether they do.
fn await_changes(replicator: &Replicator) -> bool {
    let last = replicator.order.lock().last;
    let is_done =
        |order: &Order| order.links.values().all(|it| it.acked >= last || it.away.is_some());
    replicator.wait_until(FOLLOWER_WAIT_MAX, is_done);
    is_done(&replicator.order.lock())
}

/// Sends a request, and returns the follower's digest if it has one.
fn ask(mut socket: &dyn Socket, request: &Request, data: &Data) -> io::Result<Option<u32>> {
    wire::send(&mut socket, request, data)?;
    match Receiver::new(socket).receive()?.0 {
        Response::Alive => Ok(None),
        Response::Regrouped { digest } => Ok(Some(digest)),
        Response::Refused(refusal) => Err(io::Error::other(refusal.to_string())),
        response => Err(unexpected(&response)),
    }
}

impl Followers {
    /// Starts the regrouping on all followers. The rate is divided by the number of replicas, because a node holds
    /// about that many replicas for each shard that it leads.
    pub(crate) fn begin(
        replicator: &Arc<Replicator>,
        plan: &[u8],
        rate: u64,
    ) -> io::Result<Followers> {
        // A follower that has not yet sealed the newest of the files would take it for damaged.
        if !await_changes(replicator) {
            return Err(io::Error::new(io::ErrorKind::WouldBlock, "a replica is behind"));
        }
        let peers = in_sync(&replicator.order.lock())?;
        let bytes_per_second = rate / (1 + peers.len() as u64);
        let Replicator { shard, epoch, session, .. } = **replicator;
        let request = Request::Regroup { shard: shard.0, epoch, session, bytes_per_second };
        let plan = Data::new(plan.to_vec());
        let mut followers = Followers {
            replicator: Arc::clone(replicator),
            sockets: BTreeMap::new(),
            bytes_per_second,
        };
        for (replica, peer) in peers {
            let mut begin = || {
                let socket = peer.connect(&*replicator.network)?;
                followers.sockets.insert(replica, (peer.address.clone(), Arc::clone(&socket)));
                socket.set_timeout(FOLLOWER_WAIT_MAX)?;
                ask(&*socket, &request, &plan)
            };
            // A node of an earlier release closes the connection.
            begin().map_err(|error| io::Error::new(io::ErrorKind::WouldBlock, error))?;
        }
        Ok(followers)
    }

    fn check_same(&self) -> io::Result<()> {
        match in_sync(&self.replicator.order.lock())?.keys().eq(self.sockets.keys()) {
            true => Ok(()),
            false => Err(io::Error::new(io::ErrorKind::WouldBlock, "the shard has other replicas")),
        }
    }
}

impl RegroupReplicas for Followers {
    fn own(&self) -> Arc<dyn Disk> {
        Arc::clone(&self.replicator.local)
    }

    fn bytes_per_second(&self) -> u64 {
        self.bytes_per_second
    }

    fn digests(&mut self) -> io::Result<Vec<Option<u32>>> {
        self.check_same()?;
        let ask = |(address, socket): &(String, Arc<dyn Socket>)| {
            ask(&**socket, &Request::Ping, &Data::default()).map_err(|error| {
                let shard = self.replicator.shard.0;
                io::Error::new(
                    error.kind(),
                    format!("the replica of shard {shard} at {address}: {error}"),
                )
            })
        };
        self.sockets.values().map(ask).collect()
    }

    fn adopt(&self, from: &str, to: &str) -> io::Result<()> {
        self.check_same()?;
        let replicator = &self.replicator;
        let mut names = replicator.names.lock();
        let file = names.next();
        let change = Change::Adopt { file, from: from.to_owned(), name: to.to_owned() };
        // Mark the whole file as changed: a replica that has just begun to catch up has not built it.
        let (touched, act) = (Some((file, 0..u64::MAX)), || replicator.local.rename(from, to));
        let ((), number) = replicator.first_here(touched, act, |()| plain(change))?;
        names.add(to);
        drop(names);
        replicator.wait(number)
    }

    fn await_adoption(&self) {
        await_changes(&self.replicator);
    }
}

impl Drop for Followers {
    fn drop(&mut self) {
        self.sockets.values().for_each(|(_, socket)| socket.hang_up());
    }
}

/// A follower's state for one regrouping.
pub(crate) struct Job {
    pub(crate) epoch: u64,
    pub(crate) session: u64,
    pub(crate) bytes_per_second: u64,
    pub(crate) plan: Vec<u8>,
}

/// The result of the build; `None` while it runs. Dropping this stops the build and removes its files.
type Outcome = Mutex<Option<Result<Regrouped, RegroupError>>>;

impl Job {
    /// Builds the files in a separate thread, and reports the progress to the leader until the connection ends.
    pub(crate) fn serve(
        self,
        replica: &Arc<Replica>,
        mut socket: &dyn Socket,
        requests: &mut Receiver<impl Read>,
    ) -> io::Result<()> {
        let Job { epoch, session, .. } = self;
        let started = replica.check_leader(epoch, session).and_then(|()| Ok(self.start(replica)?));
        loop {
            let outcome = started.as_ref().map_err(Refusal::clone);
            let response = outcome.and_then(|outcome| {
                replica.check_leader(epoch, session)?;
                match &*outcome.lock() {
                    None => Ok(Response::Alive),
                    Some(Ok(built)) => Ok(Response::Regrouped { digest: built.digest }),
                    Some(Err(error)) => Err(Refusal::failed(error)),
                }
            });
            let is_refused = response.is_err();
            wire::send(&mut socket, &response.unwrap_or_else(Response::Refused), &Data::default())?;
            if is_refused || !matches!(requests.receive(), Ok((Request::Ping, _))) {
                return Ok(());
            }
        }
    }

    fn start(self, replica: &Arc<Replica>) -> io::Result<Arc<Outcome>> {
        let (outcome, replica) = (Arc::new(Outcome::default()), Arc::clone(replica));
        let wanted = Arc::downgrade(&outcome);
        let build = move || {
            let mut goes_on = || match wanted.strong_count() {
                0 => Err(io::Error::other("the leader's connection has ended")),
                _ => Ok(()),
            };
            let built =
                build_regrouped(replica.disk(), &self.plan, self.bytes_per_second, &mut goes_on);
            if let Err(RegroupError::Damaged { file, .. }) = &built {
                replica.inventory().suspect(file);
            }
            if let Some(outcome) = wanted.upgrade() {
                *outcome.lock() = Some(built);
            }
        };
        thread::Builder::new().name("mirror-regroup".into()).spawn(build)?;
        Ok(outcome)
    }
}
