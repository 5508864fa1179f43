//! Rebuilds the directory of a lost machine from its bucket. Reads the objects, then the topics, then writes
//! new metadata, completely or not at all.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use thetis_catalog::{Defaults, TopicRecord, bucket};
use thetis_journal::verify::Finding;
use thetis_meta::{EMBEDDED_FILE, EmbeddedStore, MetaStore};
use thetis_object::{ObjectError, ObjectStore};
use thetis_stream::rebuild::{LostStream, rebuild};
use thetis_types::clock::Clock;
use thetis_types::{Offset, OffsetRange, StreamId};
use thetis_wal::object::marker;
use thetis_wal::object::rebuild::{SurveyError, SurveyedLog, survey};

use crate::clock::{SystemClock, SystemEntropy};
use crate::error::Error;

/// Where new metadata is written until it is whole.
const UNFINISHED: &str = "recovering";

/// Why a bucket was not recovered. The directory is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The directory has metadata already.
    #[error("{path} has metadata already; name another directory, or open this one")]
    Occupied {
        /// The directory.
        path: String,
    },
    /// The objects cannot be read.
    #[error(transparent)]
    Survey(#[from] SurveyError),
    /// The topics cannot be read.
    #[error("the topics cannot be read: {0}")]
    Topics(#[from] ObjectError),
    /// The bucket has nothing to recover.
    #[error(
        "the object store has no records and no topics: it is another bucket or prefix, or its file \
         system is not mounted"
    )]
    Empty,
    /// The new metadata could not be written.
    #[error(transparent)]
    Store(#[from] Error),
}

/// What a recovery found.
#[derive(Debug, Default)]
pub struct Recovered {
    /// Number of objects.
    pub objects: usize,
    /// Their bytes.
    pub bytes: u64,
    /// All topics, sorted by name.
    pub topics: Vec<RecoveredTopic>,
    /// Streams without a topic in the bucket, usually because it was deleted. Their objects are kept.
    pub unclaimed: Vec<StreamId>,
    /// Objects that cannot be read.
    pub damaged: Vec<Finding>,
    /// Offsets that only the lost journal can have had, as far as there were any.
    pub perhaps_lost: Vec<PerhapsLost>,
}

/// Offsets of a partition that may be lost: no object has them or says that they were trimmed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PerhapsLost {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: usize,
    /// The first of them.
    pub start: Offset,
    /// Where they end; `None` where the topic went on in the journal, nobody knows how far.
    pub end: Option<Offset>,
}

/// A recovered topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredTopic {
    /// Its name.
    pub name: String,
    /// Its partitions.
    pub partitions: Vec<RecoveredPartition>,
}

/// A recovered partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredPartition {
    /// Its offsets.
    pub range: OffsetRange,
    /// Offsets whose records are lost. Reading them is an error.
    pub gaps: Vec<OffsetRange>,
}

/// Rebuilds `dir` from the objects of a lost machine. That machine must not run any more: it would write to
/// the same bucket. `topic_defaults` must be the ones it had. `progress` is called from time to time with the
/// number of objects read and their bytes.
///
/// # Errors
/// See [`RecoverError`].
pub fn recover(
    dir: &Path,
    objects: &dyn ObjectStore,
    topic_defaults: BTreeMap<String, String>,
    progress: impl FnMut(usize, u64),
) -> Result<Recovered, RecoverError> {
    if dir.join(EMBEDDED_FILE).exists() {
        return Err(RecoverError::Occupied { path: dir.display().to_string() });
    }
    let defaults = Defaults::new(topic_defaults).map_err(Error::from)?;
    let survey = survey(objects, progress)?;
    let (topics, flawed) = bucket::topics(objects)?;
    if survey.objects == 0 && topics.is_empty() {
        return Err(RecoverError::Empty);
    }
    let mut logs: BTreeMap<StreamId, Vec<SurveyedLog>> = BTreeMap::new();
    for log in survey.logs() {
        logs.entry(log.stream).or_default().push(log);
    }
    let mut recovered = Recovered {
        objects: survey.objects,
        bytes: survey.bytes,
        damaged: survey.damaged.clone(),
        ..Recovered::default()
    };
    let flawed = flawed.into_iter().map(|(key, why)| Finding::whole(key.to_string(), 0, why));
    recovered.damaged.extend(flawed);
    let mut streams = Vec::new();
    for topic in &topics {
        let mut partitions = Vec::new();
        for (id, spec) in topic.streams(&defaults).map_err(Error::from)? {
            let stream = LostStream { id, spec, logs: logs.remove(&id).unwrap_or_default() };
            let (range, gaps) = stream.left();
            let in_journal = in_journal(&stream, range).into_iter().map(|(start, end)| {
                let (topic, partition) = (topic.name.clone(), partitions.len());
                PerhapsLost { topic, partition, start, end }
            });
            recovered.perhaps_lost.extend(in_journal);
            partitions.push(RecoveredPartition { range, gaps });
            streams.push(stream);
        }
        recovered.topics.push(RecoveredTopic { name: topic.name.clone(), partitions });
    }
    recovered.unclaimed = logs.into_keys().collect();
    write(dir, |meta, clock| {
        let wanted = streams.iter().flat_map(|stream| &stream.logs).map(|log| log.log).collect();
        let known: BTreeSet<_> = survey.logs().map(|log| log.log).collect();
        marker::adopt(objects, meta)?;
        survey.write(&wanted, meta, clock, &SystemEntropy)?;
        rebuild(&streams, &known, meta)?;
        TopicRecord::rebuild(&topics, meta).map_err(Error::from)
    })?;
    Ok(recovered)
}

/// What of a stream only the journal can have had, when objects have `range` of it: what came before, unless it
/// was trimmed, and what came after the last copy.
fn in_journal(stream: &LostStream, range: OffsetRange) -> Vec<(Offset, Option<Offset>)> {
    let mut lost = Vec::new();
    if range.start > Offset(0) && !stream.logs.iter().any(|log| log.is_trimmed) {
        lost.push((Offset(0), Some(range.start)));
    }
    if stream.spec.profile.home().is_journal() && !stream.spec.profile.awaits_copy() {
        lost.push((range.end, None));
    }
    lost
}

/// Has new metadata written, and puts it in its place when it is whole.
fn write(
    dir: &Path,
    write: impl FnOnce(&dyn MetaStore, &dyn Clock) -> Result<(), Error>,
) -> Result<(), Error> {
    let directory = |source| Error::Directory { path: dir.display().to_string(), source };
    let unfinished = dir.join(UNFINISHED);
    if unfinished.exists() {
        std::fs::remove_dir_all(&unfinished).map_err(directory)?;
    }
    std::fs::create_dir_all(&unfinished).map_err(directory)?;
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
    let meta = EmbeddedStore::open(&unfinished, clock.clone())?;
    write(&meta, &*clock)?;
    drop(meta);
    // The rename is what makes the directory one that can be opened.
    std::fs::rename(unfinished.join(EMBEDDED_FILE), dir.join(EMBEDDED_FILE)).map_err(directory)?;
    std::fs::File::open(dir).and_then(|dir| dir.sync_all()).map_err(directory)?;
    std::fs::remove_dir_all(&unfinished).map_err(directory)
}
