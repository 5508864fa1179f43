//! The replicas that a node keeps, and what it reports about them. Owns which directory belongs to which shard.

use std::collections::BTreeMap;
use std::io::{self, BufReader};
use std::ops::RangeInclusive;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use thetis_journal::Disk;
use thetis_types::ShardId;
use thetis_types::sync::Mutex;

use crate::calls::Calls;
use crate::disk::ReplicatedDisk;
use crate::fetch::Fetches;
use crate::floor::Floor;
use crate::identity::Identity;
use crate::ids::{Member, Reach, ReplicaId};
use crate::mark::Mark;
use crate::merge_writes::MergedWrites;
use crate::network::{Network, Socket, connect_within};
use crate::peer::Peer;
use crate::replica::Replica;
use crate::replicator::{Limits, Options};
use crate::scrub::Scrubber;
use crate::space::Reporter;
use crate::wire::{self, Change, Data, Receiver, Refusal, Request, Response};
use crate::{regroup, remote, repair};

/// Bytes read ahead: small messages arrive several at a time.
const READ_BYTES: usize = 64 << 10;

/// Bytes read ahead on a leader's connection. Writes are merged only if they were read together.
const FOLLOWER_READ_BYTES: usize = 256 << 10;

type Directories = Box<dyn Fn(ShardId) -> io::Result<Arc<dyn Disk>> + Send + Sync>;

/// Fails if the node must not lead with the journal in this directory.
type JournalCheck<'a> = dyn Fn(&Arc<dyn Disk>) -> Result<(), Refusal> + 'a;

/// The replicas that this node keeps of many shards.
pub struct ReplicaService {
    pub(crate) directories: Directories,
    /// See [`ReplicaService::claim`].
    pub(crate) mark: OnceLock<Mark>,
    pub(crate) is_suspended: AtomicBool,
    pub(crate) network: Arc<dyn Network>,
    open: Mutex<BTreeMap<ShardId, Arc<Replica>>>,
    /// The directories of `open`, whose own lock is held while a disk is used.
    disks: Mutex<BTreeMap<ShardId, Arc<dyn Disk>>>,
    pub(crate) scrubber: Scrubber,
    pub(crate) calls: Calls,
    limits: Mutex<Limits>,
}

impl ReplicaService {
    /// Creates the replicas of a node. `directory` is called for each shard that a request names; it returns the
    /// shard's directory, and creates it if necessary. Only `ReplicaService` and the journal opened over
    /// [`ReplicaService::own`] may use that directory.
    pub fn new(
        directory: impl Fn(ShardId) -> io::Result<Arc<dyn Disk>> + Send + Sync + 'static,
        network: Arc<dyn Network>,
    ) -> Arc<ReplicaService> {
        Arc::new(ReplicaService {
            directories: Box::new(directory),
            mark: OnceLock::new(),
            is_suspended: AtomicBool::new(false),
            network,
            open: Mutex::default(),
            disks: Mutex::default(),
            scrubber: Scrubber::default(),
            calls: Calls::default(),
            limits: Mutex::default(),
        })
    }

    /// Sets the limits of the terms that this node begins from now on.
    pub fn set_limits(&self, limits: Limits) {
        *self.limits.lock() = limits;
    }

    /// The network that connects to other nodes.
    #[must_use]
    pub fn network(&self) -> &dyn Network {
        &*self.network
    }

    /// Whether `peer` accepts a connection within `timeout`.
    #[must_use]
    pub fn can_call(&self, peer: &Peer, timeout: Duration) -> bool {
        connect_within(&self.network, peer, timeout).is_ok()
    }

    /// Whether a process proves within `timeout` that it is `peer`.
    #[must_use]
    pub fn is_running(&self, peer: &Peer, timeout: Duration) -> bool {
        connect_within(&self.network, peer, timeout).is_ok_and(|it| it.node() == peer.node)
    }

    /// The id of this node's replica of a shard.
    ///
    /// # Errors
    /// Its directory cannot be opened.
    pub fn id(&self, shard: ShardId) -> Result<ReplicaId, Refusal> {
        Ok(self.replica(shard)?.id())
    }

    /// Gives the replica a new id if it has the id `copied`.
    fn renew(&self, shard: ShardId, epoch: u64, copied: ReplicaId) -> Result<(), Refusal> {
        let replica = self.replica(shard)?;
        let usage = replica.usage();
        if replica.id() != copied || usage.epoch > epoch {
            return Ok(());
        }
        if !replica.close_if(usage) {
            return Err(Refusal::failed("the replica is in use, and keeps its id"));
        }
        let disk = &**replica.disk();
        let renewed = Identity::read(disk).and_then(|identity| {
            let replica = ReplicaId(disk.random().max(1));
            identity.map_or(Ok(()), |identity| Identity { replica, ..identity }.write(disk))
        });
        self.forget(shard);
        Ok(renewed?)
    }

    pub(crate) fn replica(&self, shard: ShardId) -> Result<Arc<Replica>, Refusal> {
        let mut open = self.open.lock();
        if let Some(replica) = open.get(&shard) {
            return Ok(Arc::clone(replica));
        }
        let disk = (self.directories)(shard)?;
        self.admit(shard, &*disk)?;
        let replica = Arc::new(Replica::open(shard, disk)?);
        self.disks.lock().insert(shard, Arc::clone(replica.disk()));
        open.insert(shard, Arc::clone(&replica));
        Ok(replica)
    }

    /// The directory of a replica that is in use, for reading. Its bytes are not verified.
    #[must_use]
    pub fn disk_of(&self, shard: ShardId) -> Option<Arc<dyn Disk>> {
        self.open.lock().get(&shard).map(|replica| Arc::clone(replica.disk()))
    }

    /// The directories of all replicas that are in use. Never waits for a disk.
    #[must_use]
    pub fn disks(&self) -> Vec<Arc<dyn Disk>> {
        self.disks.lock().values().cloned().collect()
    }

    /// Whether the replica of `shard` has caught up with any leader since this node started.
    #[must_use]
    pub fn has_followed(&self, shard: ShardId) -> bool {
        let replica = self.open.lock().get(&shard).cloned();
        replica.is_some_and(|replica| replica.has_followed())
    }

    /// Whether the replica of `shard` has caught up with its leader since this node started.
    #[must_use]
    pub fn follows(&self, shard: ShardId) -> bool {
        let replica = self.open.lock().get(&shard).cloned();
        replica.is_some_and(|replica| replica.follows())
    }

    /// The replicas that were used since the node started.
    pub(crate) fn replicas(&self) -> BTreeMap<ShardId, Arc<Replica>> {
        self.open.lock().clone()
    }

    /// Drops the shard's replica from memory, so that the next use opens its directory again.
    pub(crate) fn forget(&self, shard: ShardId) {
        self.disks.lock().remove(&shard);
        self.open.lock().remove(&shard);
    }

    /// Makes the directory of a replica again after it was removed while in use.
    pub(crate) fn make_directory(&self, shard: ShardId) {
        if let Err(error) = (self.directories)(shard) {
            tracing::warn!(%shard, %error, "could not create the directory of a replica");
        }
    }

    /// Makes this node's replica refuse every epoch before `epoch` from now on. If the node leads the shard, its
    /// journal stops acknowledging writes. Returns the replica's id and how far it goes.
    ///
    /// # Errors
    /// `Fenced` when it is already fenced at a later epoch; `Failed` when its disk fails, and then nothing is
    /// guaranteed.
    pub fn fence(&self, shard: ShardId, epoch: u64) -> Result<(ReplicaId, Reach), Refusal> {
        self.replica(shard)?.fence(epoch)
    }

    /// Like [`ReplicaService::fence`], for a starting node. `named` is the replica that metadata names, and `reached`
    /// is how far that replica's journal is known to have gone. If the directory has less data, that counts as
    /// [damage](ReplicaService::damage) until a leader has caught the replica up.
    ///
    /// # Errors
    /// As [`ReplicaService::fence`].
    pub fn fence_and_compare(
        &self,
        shard: ShardId,
        epoch: u64,
        named: ReplicaId,
        reached: Floor,
    ) -> Result<(), Refusal> {
        self.replica(shard)?.fence_and_compare(epoch, named, reached)
    }

    /// Makes this node the leader of a shard. The caller opens the shard's journal on the returned disk. `replicas` are
    /// all replicas that metadata names, including this node's. Metadata must have given `epoch` to this leader alone;
    /// a restart needs a new epoch. Damaged files are first restored from the other replicas.
    ///
    /// # Errors
    /// `Fenced` when the epoch is too old or was used before; `Owner` while an earlier disk of the shard is in use;
    /// `Failed` when a file is damaged and an unreachable replica may have it, or when another replica turns out to go
    /// further.
    pub fn own(
        self: &Arc<Self>,
        shard: ShardId,
        epoch: u64,
        replicas: &[Member],
        options: Options,
    ) -> Result<Arc<ReplicatedDisk>, Refusal> {
        self.own_if(shard, epoch, replicas, options, &|_| Ok(()))
    }

    /// Like [`ReplicaService::own`], but calls `check` with the repaired directory, before any other replica is changed.
    /// That is skipped if a leader has caught this replica up since the node started, and its end is not in doubt.
    ///
    /// # Errors
    /// As [`ReplicaService::own`], and those of `check`.
    pub fn own_if(
        self: &Arc<Self>,
        shard: ShardId,
        epoch: u64,
        replicas: &[Member],
        mut options: Options,
        check: &JournalCheck<'_>,
    ) -> Result<Arc<ReplicatedDisk>, Refusal> {
        let replica = self.replica(shard)?;
        let own = replica.id();
        let Some(node) = replicas.iter().find(|member| member.id == own).map(|it| it.node) else {
            let why = format!("{own} of this node is not among the shard's replicas");
            return Err(Refusal::failed(why));
        };
        let network = Arc::clone(&self.network);
        let may_differ =
            repair::before_leading(&replica, epoch, replicas, &options.floors, &network)?;
        if may_differ {
            // The repair gave up a broken file, whose remains differ between replicas. So no replicas count as equal.
            options.equal.clear();
        }
        if may_differ || !replica.has_followed() {
            check(replica.disk())?;
        }
        let limits = *self.limits.lock();
        ReplicatedDisk::open(&replica, node, epoch, replicas, options, limits, network)
    }

    /// Serves one connection until the other side closes it, or is refused.
    ///
    /// # Errors
    /// The connection is broken, or delivers an invalid message.
    pub fn answer(&self, socket: &dyn Socket) -> io::Result<()> {
        let mut receiver = Receiver::new(BufReader::with_capacity(READ_BYTES, socket));
        let mut out = socket;
        let mut respond = |response: &Response| wire::send(&mut out, response, &Data::default());
        let (mut first, data) = receiver.receive::<Request>()?;
        self.check_not_suspended()?;
        if let Request::Call { kind } = first {
            let request = data.to_vec();
            return self.serve_calls(socket, &mut receiver, kind, request);
        }
        if let Request::Regroup { shard, epoch, session, bytes_per_second } = first {
            let job = regroup::Job { epoch, session, bytes_per_second, plan: data.to_vec() };
            return match self.replica(ShardId(shard)) {
                Ok(replica) => job.serve(&replica, socket, &mut receiver),
                Err(refusal) => respond(&Response::Refused(refusal)),
            };
        }
        while let Request::Read { shard, sequence, at, bytes } = first {
            let replica = self.replica(ShardId(shard));
            match replica.and_then(|it| remote::read(&**it.disk(), sequence, at, bytes)) {
                Ok(data) => wire::send(&mut &*socket, &Response::Part, &data)?,
                Err(refusal) => return respond(&Response::Refused(refusal)),
            }
            first = receiver.receive::<Request>()?.0;
        }
        let is_unchecked =
            matches!(first, Request::Attach { version, .. } if version < wire::CHECKED_SINCE);
        let (replica, connection) = match self.begin(first) {
            Ok((response, None)) => return respond(&response),
            Ok((response, Some(attached))) => {
                respond(&response)?;
                attached
            }
            Err(refusal) => return respond(&Response::Refused(refusal)),
        };
        self.follow(&replica, connection, is_unchecked, receiver, socket)
    }

    /// Carries out the requests of a leader that is attached, until one is refused.
    fn follow(
        &self,
        replica: &Arc<Replica>,
        connection: crate::replica::Connection,
        is_unchecked: bool,
        receiver: Receiver<impl io::Read>,
        mut socket: &dyn Socket,
    ) -> io::Result<()> {
        let fetches = Fetches::default();
        let mut reporter = Reporter::default();
        let mut receiver = receiver.buffered(FOLLOWER_READ_BYTES);
        let mut merged = MergedWrites::default();
        let apply =
            |numbers, change, data: &[u8]| apply(replica, connection, numbers, change, data);
        loop {
            let (request, data, has_more) = receiver.receive_and_peek::<Request>()?;
            self.check_not_suspended()?;
            reporter.note(&request);
            let mut respond = |it: &Response| {
                wire::send(&mut socket, it, &reporter.data(self, &**replica.disk()))
            };
            let is_merged = (has_more || !merged.is_empty()) && merged.add(&request, data);
            if !(is_merged && has_more)
                && let Some((numbers, change, data)) = merged.take()
            {
                match apply(numbers, change, data) {
                    Ok(done) => respond(&done)?,
                    Err(refusal) => return respond(&Response::Refused(refusal)),
                }
            }
            let outcome = match request {
                _ if is_merged => continue,
                Request::Change { number, change } => {
                    apply(number..=number, change, data).map(Some)
                }
                Request::Stage { file, len, at, zeros } => {
                    replica.stage(connection, file, len, at, data, zeros).map(|()| None)
                }
                Request::Switch { number, files } => {
                    let checked = if is_unchecked {
                        replica.check_switch(connection, &files)
                    } else {
                        Ok(())
                    };
                    let switched = checked.and_then(|()| replica.switch(connection, number, files));
                    switched.map(|()| Some(Response::Done { number }))
                }
                Request::Fetch(fetch) => {
                    fetches.begin(replica, connection, &self.network, fetch, data).map(|()| None)
                }
                Request::Ping => replica
                    .ping(connection)
                    .and_then(|()| replica.note_reclaimed(connection, data))
                    .map(|()| fetches.take_ended().or(Some(Response::Alive))),
                Request::Fence { .. }
                | Request::Attach { .. }
                | Request::Read { .. }
                | Request::Call { .. }
                | Request::Regroup { .. }
                | Request::Renew { .. }
                | Request::Survey { .. } => Err(Refusal::failed("a connection has one purpose")),
            };
            match outcome {
                Ok(Some(response)) => respond(&response)?,
                Ok(None) => {}
                Err(refusal) => return respond(&Response::Refused(refusal)),
            }
        }
    }

    /// Responds to the first request of a connection. For a leader's `Attach`, also returns the state to continue with.
    #[expect(
        clippy::type_complexity,
        reason = "the two halves of an attachment, named by the caller"
    )]
    fn begin(
        &self,
        first: Request,
    ) -> Result<(Response, Option<(Arc<Replica>, crate::replica::Connection)>), Refusal> {
        match first {
            Request::Fence { version, .. } | Request::Attach { version, .. }
                if !wire::VERSIONS.contains(&version) =>
            {
                Err(Refusal::Version { version: *wire::VERSIONS.end() })
            }
            Request::Fence { shard, epoch, .. } => {
                let (replica, reach) = self.fence(ShardId(shard), epoch)?;
                Ok((Response::Fenced { replica, reach }, None))
            }
            Request::Renew { shard, epoch, replica } => {
                self.renew(ShardId(shard), epoch, replica)?;
                let (replica, reach) = self.fence(ShardId(shard), epoch)?;
                Ok((Response::Fenced { replica, reach }, None))
            }
            Request::Survey { shard, epoch } => {
                let (replica, reach) = self.replica(ShardId(shard))?.survey(epoch)?;
                Ok((Response::Fenced { replica, reach }, None))
            }
            Request::Attach { shard, epoch, session, replica, .. } => {
                let here = self.replica(ShardId(shard))?;
                let (connection, applied) = here.attach(replica, epoch, session)?;
                let sealed = if applied.is_none() { here.sealed()? } else { Vec::new() };
                Ok((Response::Attached { applied, sealed }, Some((here, connection))))
            }
            _ => Err(Refusal::failed("a connection begins with a fence or a leader")),
        }
    }
}

/// Applies a change, and returns its acknowledgement.
fn apply(
    replica: &Replica,
    connection: crate::replica::Connection,
    numbers: RangeInclusive<u64>,
    change: Change,
    data: &[u8],
) -> Result<Response, Refusal> {
    let number = *numbers.end();
    replica.apply(connection, numbers, change, data).map(|()| Response::Done { number })
}
