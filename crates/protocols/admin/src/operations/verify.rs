//! `/verify`: this node reads all its journal files and objects now. In a cluster it also reads its files of the metadata, and repairs
//! both from the other nodes.

use serde::{Deserialize, Serialize};
use thetis_stream::Medium;

use crate::api::{Error, NoParams};
use crate::routes::Routes;
use crate::{Backend, ClusterMember, admin_origin};

operations! {
    /// Read all of this node's files, and repair them
    pub VERIFY_NODE: "POST /verify", [Alter on Cluster].changes(),
        verify(NoParams) -> Verified;
}

/// What one node has read and found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verified {
    /// The node; none where it runs alone.
    pub node: Option<u32>,
    /// Files and objects read.
    pub files: usize,
    /// Their bytes.
    pub bytes: u64,
    /// Files that were repaired meanwhile.
    pub repaired: u64,
    /// Files that are still damaged.
    pub damaged: Vec<DamagedFile>,
    /// What the node has not read.
    #[serde(default = "unchecked_by_earlier_releases")]
    pub unchecked: Vec<String>,
    /// Whether that includes records.
    #[serde(default)]
    pub is_incomplete: bool,
    /// The other nodes of the cluster. Each has to be asked itself.
    pub others: Vec<OtherNode>,
}

fn unchecked_by_earlier_releases() -> Vec<String> {
    vec!["objects, if there are any; upgrade the node".to_owned()]
}

/// A damaged file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DamagedFile {
    /// The shard whose replica it belongs to; none for other files.
    pub shard: Option<u32>,
    /// `journal`, `bookkeeper`, `objects` or `metadata`.
    pub engine: String,
    /// Its name.
    pub file: String,
    /// The first thing that is wrong.
    pub why: String,
}

/// Another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherNode {
    /// Its number.
    pub node: u32,
    /// The scheme and address of its admin listener, if it has one.
    pub admin: Option<String>,
    /// Whether the cluster misses it.
    pub away: bool,
}

fn verify(backend: &Backend, _: NoParams) -> Result<Verified, Error> {
    let mut verified = match &backend.member {
        Some(member) => verify_member(&**member)?,
        None => Verified::default(),
    };
    let view = backend.catalog.view();
    let has_remote = backend.catalog.media().iter().any(|it| *it >= Medium::BookKeeper)
        || backend.catalog.stores().is_empty();
    for shard in view
        .shards
        .keys()
        .filter(|it| has_remote && backend.member.is_some() && view.owner(**it).is_none())
    {
        verified.unchecked.push(format!("any objects and ledgers of {shard}, which has no leader"));
        verified.is_incomplete = true;
    }
    verified.unchecked.extend(unchecked(backend));
    for store in backend.catalog.stores() {
        let engines = store.engines();
        let journal = engines.journal.as_ref().filter(|_| backend.member.is_none());
        for (engine, wal) in [
            ("journal", journal),
            ("bookkeeper", engines.bookkeeper.as_ref()),
            ("objects", engines.objects.as_ref()),
        ] {
            let checked = wal.map_or(Ok(None), |wal| wal.check_files());
            let Some(checked) = checked.map_err(Error::unavailable)? else { continue };
            verified.files += checked.files;
            verified.bytes += checked.bytes;
            let damaged =
                |(file, why)| DamagedFile { shard: None, engine: engine.to_owned(), file, why };
            verified.damaged.extend(checked.damaged.into_iter().map(damaged));
        }
    }
    Ok(verified)
}

fn unchecked(backend: &Backend) -> Vec<String> {
    let mut unchecked = Vec::new();
    match backend.member.as_ref().map(|member| member.external_store()) {
        None => unchecked
            .push("the metadata file; stop the node, and run `thetis verify --data`".to_owned()),
        Some(Some(_)) => unchecked.push("the external metadata store".to_owned()),
        Some(None) => {}
    }
    if backend.catalog.list().iter().any(|topic| topic.has_table()) {
        unchecked.push("the files of tables".to_owned());
    }
    unchecked
}

fn verify_member(member: &dyn ClusterMember) -> Result<Verified, Error> {
    // First: the repair of a replica may need the metadata.
    let metadata = member.verify_metadata().map_err(Error::unavailable)?;
    let mut verified = verify_replicas(member.cluster())?;
    verified.files += metadata.files;
    verified.bytes += metadata.bytes;
    verified.repaired += metadata.repaired;
    verified.damaged.extend(metadata.damaged);
    Ok(verified)
}

fn verify_replicas(cluster: &thetis_cluster::Cluster) -> Result<Verified, Error> {
    let repaired_before = cluster.scrubber.damage().repaired;
    let scrubbed = cluster.scrubber.scrub().map_err(Error::unavailable)?;
    let report = cluster.scrubber.damage();
    let damaged = report.damaged.into_iter().map(|it| DamagedFile {
        shard: Some(it.shard.0),
        engine: "journal".to_owned(),
        file: it.file,
        why: it.why,
    });
    let others =
        cluster.overview.nodes().into_iter().filter(|it| it.node.id != cluster.node()).map(|it| {
            let admin = admin_origin(&it.node.listeners);
            OtherNode { node: it.node.id, admin, away: it.is_away }
        });
    Ok(Verified {
        node: Some(cluster.node()),
        files: scrubbed.files,
        bytes: scrubbed.bytes,
        repaired: report.repaired - repaired_before,
        damaged: damaged.collect(),
        others: others.collect(),
        ..Verified::default()
    })
}
