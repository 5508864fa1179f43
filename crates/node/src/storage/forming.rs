//! How a node with built-in metadata becomes a member: it comes back, joins, or founds a cluster. Owns what its data
//! directory says about that, and the end of a second cluster that was founded on a lost disk.

use std::fmt::Display;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use thetis::{SystemClock, SystemEntropy};
use thetis_meta::{
    EMBEDDED_FILE, EmbeddedStore, Key, KeyRange, MetaError, MetaStore as _, Refusal,
};
use thetis_net::peer::{Peers, Service};
use thetis_raft::{
    Forming, FormingError, LOG_FILE, Member, Options, Standing, Tcp, running_original,
};
use thetis_types::clock::Clock;
use tokio::time::timeout;

use super::origin::{ORIGIN_FILE, Origin};
use super::{JOURNAL, journals};
use crate::Error;
use crate::config::settings::Settings;
use crate::port::{NodePort, listen};
use crate::startup::Startup;
use crate::supervisor::blocking;

/// How often a founder checks whether another node has joined.
const MEMBERS_CHECK_EVERY: Duration = Duration::from_millis(200);

/// How long a starting member waits for a response from another process with its id.
const ORIGINAL_WAIT_MAX: Duration = Duration::from_secs(2);

/// Blocks until the node is a member. `check_founding` may still refuse a new cluster, or restore its data.
pub(super) fn member(
    settings: &Settings,
    port: &NodePort,
    clock: &Arc<dyn Clock>,
    startup: &Startup,
    check_founding: &dyn Fn() -> Result<(), Error>,
) -> Result<Member, Error> {
    let data = &settings.data_dir;
    let options = Options {
        incoming: port.port.incoming(Service::Metadata),
        address: port.address.to_string(),
        network: Arc::new(Tcp(port.peers.clone())),
        clock: Arc::clone(clock),
        entropy: Arc::new(SystemEntropy),
        silence: Options::SILENCE,
    };
    std::fs::create_dir_all(data)
        .map_err(|error| failed(format!("could not create {}: {error}", data.display())))?;
    let seeds = Vec::from_iter(settings.cluster_join.0.iter().map(ToString::to_string));
    let has_seeds = !seeds.is_empty();
    let origin = Origin::read(data)?;
    let member = if Member::owns(data).map_err(not_opened)? {
        if origin == Some(Origin::Superseded) {
            return Err(superseded(data));
        }
        if let Some((node, address)) =
            running_original(data, port.peers.credentials(), ORIGINAL_WAIT_MAX)
        {
            return Err(failed(thetis_cluster::Error::Cloned { node, address }));
        }
        Member::open_with_seeds(data, options, seeds)
    } else {
        let standing = standing(settings, origin)?;
        // No earlier cluster can look for a member at a port that the kernel has just chosen.
        let is_unknown = !has_seeds && listen(settings).port == 0;
        let decided = match standing {
            Standing::HasData | Standing::Empty if is_unknown => Ok(Forming::Found),
            _ => Forming::decide(&options, &seeds, standing, &|it| startup.keep_waiting(it)),
        };
        match decided.map_err(|error| not_formed(settings, standing, &error))? {
            Forming::Found => {
                journals::look(data).check_founding().map_err(|it| journals::refused(data, it))?;
                check_founding()?;
                match self::standing(settings, origin)? {
                    Standing::HasData => Origin::FoundedWithData.write(data)?,
                    _ => Origin::FoundedEmpty.write(data)?,
                }
                tracing::info!("creating a new cluster");
                Member::found(data, options)
            }
            Forming::Join { .. } if standing == Standing::HasData => {
                Err(Refusal::OfNoMember.into())
            }
            Forming::Join { cluster, members } => {
                let checked = journals::look(data).check_joining(cluster.0);
                checked.map_err(|it| journals::refused(data, it))?;
                Origin::Joined.write(data)?;
                Member::enter(data, options, cluster, members)
            }
        }
    };
    let member = member.map_err(not_opened)?;
    port.peers.set_cluster(member.status().cluster.0);
    port.peers.set_member(member.status().member.0);
    while has_seeds && let Err(error) = member.ask_to_be_added(port.address.to_string()) {
        check_running(&member)?;
        startup.pause(&format!("the cluster to add this node: {}", cause(&error)))?;
    }
    Ok(member)
}

/// What a directory that is no member's can contribute to a new cluster.
fn standing(settings: &Settings, origin: Option<Origin>) -> Result<Standing, Error> {
    let data = &settings.data_dir;
    let has_metadata = data.join(EMBEDDED_FILE).exists();
    let has_data = has_metadata && has_keys(data).map_err(not_opened)?;
    let mut entries = std::fs::read_dir(data).into_iter().flatten().flatten();
    let has_journal = entries.any(|entry| {
        // An empty one may be a mount point.
        entry.file_name().to_string_lossy().starts_with(JOURNAL)
            && std::fs::read_dir(entry.path()).is_ok_and(|mut files| {
                files.any(|file| file.is_ok_and(|it| it.file_name() != "lost+found"))
            })
    });
    let has_log = data.join(LOG_FILE).exists();
    // A crash while it founds leaves a log, too, but no journal.
    let was_member = has_log && (has_journal || !origin.is_some_and(Origin::is_founder));
    Ok(if !has_data && (was_member || (has_journal && !has_metadata)) {
        Standing::KnowsCluster
    } else if settings.cluster_node_id > 1 {
        Standing::OnlyJoins
    } else if has_data {
        Standing::HasData
    } else {
        Standing::Empty
    })
}

fn has_keys(data: &Path) -> Result<bool, MetaError> {
    let store = EmbeddedStore::look(data, Arc::new(SystemClock::default()))?;
    Ok(!store.range(&KeyRange::under(Key::root()), 1)?.items.is_empty())
}

/// Returns when this node's cluster turns out to be a second one: the node founded it with an empty directory, is still
/// its only member, and a member of another cluster calls this address. Any other cluster has data or members that the
/// caller cannot outweigh, so a stale node does not stop it.
pub(super) async fn watch_for_earlier_cluster(
    data: &Path,
    member: &Member,
    peers: &Peers,
) -> Error {
    let watched = async {
        let origin = on_disk(data, Origin::read).await?;
        let mut calls = peers.foreign_calls();
        while origin == Some(Origin::FoundedEmpty) && member.status().members.len() == 1 {
            let call = *calls.borrow_and_update();
            if let Some(call) = call {
                tracing::error!(from = %call.from, "a member of an earlier cluster calls this node");
                if let Err(error) = on_disk(data, |it| Origin::Superseded.write(it)).await {
                    tracing::error!(%error, "the next start will not know of the earlier cluster");
                }
                return Err(superseded(data));
            }
            let _ = timeout(MEMBERS_CHECK_EVERY, calls.changed()).await;
        }
        if origin.is_some_and(Origin::is_founder)
            && let Err(error) = on_disk(data, Origin::remove).await
        {
            tracing::warn!(%error, "could not delete a file that is no longer needed");
        }
        Ok(())
    };
    match watched.await {
        Ok(()) => std::future::pending().await,
        Err(error) => error,
    }
}

async fn on_disk<T: Send + 'static>(data: &Path, work: fn(&Path) -> T) -> T {
    let data = data.to_owned();
    blocking(move || work(&data)).await
}

fn superseded(data: &Path) -> Error {
    let data = data.display();
    Error::failed(format!(
        "this node created a new cluster because {data} was empty, but the nodes of an earlier cluster look for a \
         member at its address; it accepts no more records"
    ))
    .hint(format!(
        "mount the node's real data directory; if that is lost, move {data} away (it has the records written since) and \
         start with --join and the addresses of the other nodes. If the earlier cluster is abandoned, delete \
         {data}/{ORIGIN_FILE} instead"
    ))
}

fn not_formed(settings: &Settings, standing: Standing, error: &FormingError) -> Error {
    let data = settings.data_dir.display();
    match error {
        FormingError::EarlierCluster if standing == Standing::KnowsCluster => failed(format!(
            "no cluster was created: {data} has files of an earlier node, but not its {EMBEDDED_FILE}"
        ))
        .hint("restore that file, or start with --join and the addresses of the other nodes"),
        FormingError::EarlierCluster => failed(
            "no cluster was created: the nodes of another one look for a member at this address",
        )
        .hint(
            "to take its place, start with --join and the addresses of those nodes; if their cluster is abandoned, \
             stop them",
        ),
        FormingError::TwoWithData { .. } => failed(error)
            .hint("only one node can bring data; start the other one with an empty directory"),
        FormingError::NoFounder => failed(format!(
            "its requested number is {}, and only node 1 creates a cluster",
            settings.cluster_node_id
        ))
        .hint("name node 1 with --join HOST:PORT"),
        _ => failed(error),
    }
}

fn not_opened(error: MetaError) -> Error {
    failed(cause(&error))
}

/// The error without the advice to retry, which is meant for clients.
pub(super) fn cause(error: &MetaError) -> String {
    match error {
        MetaError::Refused(Refusal::Unavailable { cause }) | MetaError::Unknown { cause } => {
            cause.to_string()
        }
        other => other.to_string(),
    }
}

pub(super) fn failed(why: impl Display) -> Error {
    Error::failed(format!("could not become part of the cluster: {why}"))
}

/// Fails if the member has stopped for good, so that no start waits for it.
pub(super) fn check_running(member: &Member) -> Result<(), Error> {
    match pin!(member.failed()).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(why) => Err(not_kept(member, why)),
        Poll::Pending => Ok(()),
    }
}

pub(super) fn not_kept(member: &Member, why: String) -> Error {
    if member.is_removed() {
        let remedy =
            "do not start it again; to have it join as a new node, empty its data directory";
        return Error::failed(why).hint(remedy);
    }
    Error::failed(format!("the cluster's metadata cannot be kept on this node: {why}"))
}
