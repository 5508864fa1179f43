//! A member of the cluster's metadata: its start, its end, and what it tells about itself.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::type_config::alias::StoredMembershipOf;
use thetis_meta::MetaError;
use thetis_net::peer::Incoming;
use thetis_net::{Clients, Options as Listening, serve};
use thetis_types::Fault;
use thetis_types::clock::{Clock, Entropy};
use thetis_types::measure::Samples;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::engine::Engine;
use crate::files::Files;
use crate::link::{Links, Network};
use crate::message::{Call, MembersChange, Reply};
use crate::repair::{Findings, Supervisor};
use crate::router::Router;
use crate::run::Run;
use crate::session::Host;
use crate::types::{ClusterId, MemberId, Types, unavailable};

/// Connections to a member at a time: from each other node a few, and one for each call at a time.
const CONNECTIONS_MAX: usize = 4096;

/// What a member needs of the world.
pub struct Options {
    /// The connections of other nodes.
    pub incoming: Incoming,
    /// How they reach it, `host:port`.
    pub address: String,
    /// How it reaches them.
    pub network: Arc<dyn Network>,
    /// The time of leases.
    pub clock: Arc<dyn Clock>,
    /// Names the cluster and the member.
    pub entropy: Arc<dyn Entropy>,
    /// How long a leader may be silent before the members elect another one, from 50 ms on; usually
    /// [`Options::SILENCE`]. An election takes up to three times as long. The same on all members. A member that is slow
    /// itself waits up to ten times as long.
    pub silence: Duration,
}

impl Options {
    /// Long enough for a busy machine, and elections are over within 3 s.
    pub const SILENCE: Duration = Duration::from_secs(1);
}

/// A member. Dropping it ends its part; the cluster goes on without it.
pub struct Member {
    pub(crate) engine: Engine,
    pub(crate) host: Host,
    pub(crate) router: Arc<Router>,
    stop: watch::Sender<bool>,
    supervisor: Option<JoinHandle<()>>,
    pub(crate) findings: Arc<Findings>,
    pub(crate) directory: PathBuf,
}

/// What a member knows of the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    /// The cluster.
    pub cluster: ClusterId,
    /// This member.
    pub member: MemberId,
    /// Who leads, as far as this member knows.
    pub leader: Option<MemberId>,
    /// Rises with each election.
    pub term: u64,
    /// The last entry of the log that is applied here.
    pub applied: u64,
    /// The last entry that this member's log no longer has. Whoever needs it gets a snapshot.
    pub cut: u64,
    /// All members, by id.
    pub members: Vec<Peer>,
}

/// One member of a [`Status`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peer {
    /// Its name.
    pub member: MemberId,
    /// Where it is.
    pub address: String,
    /// Whether it votes; others only get the log.
    pub votes: bool,
}

pub(crate) fn peers_of(members: &StoredMembershipOf<Types>) -> Vec<Peer> {
    let peer = |(id, node): (&u64, &openraft::impls::BasicNode)| Peer {
        member: MemberId(*id),
        address: node.addr.clone(),
        votes: members.voter_ids().any(|voter| voter == *id),
    };
    members.nodes().map(peer).collect()
}

impl Member {
    /// Starts a member again. Damaged files are set aside, and filled again by the leader.
    ///
    /// # Errors
    /// [`thetis_meta::Refusal::OfNoMember`] when the directory belongs to none, [`thetis_meta::Refusal::Corrupt`]
    /// for damage that no other member can repair; otherwise as
    /// [`thetis_meta::EmbeddedStore::open`].
    pub fn open(directory: &Path, options: Options) -> Result<Member, MetaError> {
        Member::open_with_seeds(directory, options, Vec::new())
    }

    /// [`Member::open`], with addresses at which to look for the leader while the member knows none.
    ///
    /// # Errors
    /// As [`Member::open`].
    pub fn open_with_seeds(
        directory: &Path,
        options: Options,
        seeds: Vec<String>,
    ) -> Result<Member, MetaError> {
        let mut files = Files::open(directory, None)?;
        let findings = Arc::new(Findings::default());
        findings.note_damage(std::mem::take(&mut files.damage));
        let identity = files.log.card().identity;
        let links = Arc::new(Links::new(options.network, identity.cluster, options.silence));
        let engine = Engine::start().map_err(unavailable)?;
        let run = Run::start(files, Arc::clone(&links), options.clock, options.silence);
        let run = Arc::new(watch::Sender::new(engine.wait(run)?));
        let host = Host {
            run,
            cluster: identity.cluster,
            member: identity.member,
            address: options.address.into(),
        };
        let router = Arc::new(Router::new(links, Some(host.clone()), seeds));
        let (stop, stopped) = watch::channel(false);
        let served = host.clone();
        let session = move |connection, _, stop| served.clone().serve(connection, stop);
        engine.handle().spawn(serve(options.incoming, listening(), stopped.clone(), session));
        let supervisor = Supervisor {
            directory: directory.to_owned(),
            host: host.clone(),
            router: Arc::clone(&router),
            findings: Arc::clone(&findings),
        };
        let supervisor = Some(engine.handle().spawn(supervisor.supervise(stopped)));
        let directory = directory.to_owned();
        Ok(Member { engine, host, router, stop, supervisor, findings, directory })
    }

    /// What this member knows.
    #[must_use]
    pub fn status(&self) -> Status {
        let run = self.host.run();
        let members = peers_of(&run.members());
        let metrics = run.leader.raft.metrics();
        let metrics = metrics.borrow_watched();
        let applied = *run.leader.applied.index.borrow();
        Status {
            cluster: self.host.cluster,
            member: self.host.member,
            leader: metrics.current_leader.map(MemberId),
            term: metrics.current_term,
            applied,
            cut: metrics.purged.map_or(0, |purged| purged.index()),
            members,
        }
    }

    /// What keeps this member from its part: damage under repair, a disk that takes no writes, or no leader that calls it.
    #[must_use]
    pub fn faults(&self) -> Vec<Fault> {
        self.findings.faults(&self.host.run())
    }

    /// Adds the counts of damage and repairs.
    pub fn measure(&self, into: &mut Samples) {
        self.findings.measure(into);
    }

    /// Waits until this member has damage that cannot be repaired, was removed, or runs twice; returns what to do. Cancel safe.
    pub async fn failed(&self) -> String {
        let mut failure = self.findings.failure.subscribe();
        let failure = failure.wait_for(Option::is_some).await;
        failure.ok().and_then(|why| why.clone()).unwrap_or_default()
    }

    /// Whether it has [failed](Member::failed) because the cluster has removed it.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.findings.is_removed.load(Ordering::Relaxed)
    }

    /// Says whether this member's disk is much slower than those of the others. Such a member hands its leadership over,
    /// and stands for election last. Does not block.
    pub fn set_unfit(&self, is_unfit: bool) {
        self.host.run().is_unfit.store(is_unfit, Ordering::Relaxed);
    }

    /// Makes all present and later calls of this node fail at once, for a node that stops without a quorum. The member
    /// goes on voting and storing entries until it is dropped.
    pub fn stop_calls(&self) {
        self.router.stop();
    }

    /// Lets a member vote that has only got the log until now.
    ///
    /// # Errors
    /// [`thetis_meta::Refusal::Unavailable`] without a leader. After [`MetaError::Unknown`] the change may still take
    /// effect; it may be asked for again.
    pub fn promote(&self, member: MemberId) -> Result<(), MetaError> {
        self.change(MembersChange::Promote(member))
    }

    /// Takes the vote of a member, which goes on getting the log. Members of 0.2.0 do not understand this.
    ///
    /// # Errors
    /// As [`Member::promote`].
    pub fn demote(&self, member: MemberId) -> Result<(), MetaError> {
        self.change(MembersChange::Demote(member))
    }

    /// Removes a member for good. Its directory cannot come back; the node can, as a new member.
    ///
    /// # Errors
    /// As [`Member::promote`].
    pub fn remove(&self, member: MemberId) -> Result<(), MetaError> {
        self.change(MembersChange::Remove(member))
    }

    /// Changes the members, and waits until [`Member::status`] shows it.
    pub(crate) fn change(&self, change: MembersChange) -> Result<(), MetaError> {
        let (router, host) = (Arc::clone(&self.router), self.host.clone());
        // A joining member may need a snapshot first, and a removed member gets no more entries.
        let will_hear = !matches!(
            change,
            MembersChange::Add(member, _) | MembersChange::Remove(member) if member == host.member
        );
        self.engine.wait(async move {
            let reply = router.call(Call::Members(change)).await?;
            if will_hear && let Reply::Ready(index) = reply {
                host.run().leader.sees_members_of(index).await;
            }
            Ok(())
        })
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        // Whatever still waits for a time when the engine ends would panic.
        if let Some(supervisor) = self.supervisor.take() {
            let _ = self.engine.wait(async move { supervisor.await.map_err(unavailable) });
        }
        self.host.run().leader.applied.replica.close();
    }
}

pub(crate) fn listening() -> Listening {
    Listening::for_nodes("metadata", CONNECTIONS_MAX, Clients::default())
}
