//! What a bucket has of a lost node or cluster, and the metadata that follows from it. Reading changes nothing, so an
//! operator can see what comes back before anything is written.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::sync::Arc;

use thetis_catalog::bucket::heartbeat::cluster_runs;
use thetis_catalog::bucket::series::{Saved, Scope};
use thetis_catalog::bucket::{self, kept};
use thetis_catalog::{Defaults, StoredPlace, TopicRecord, shard_key};
use thetis_journal::verify::Finding;
use thetis_meta::{MetaStore, ScopedStore};
use thetis_object::ObjectStore;
use thetis_object::shard::ShardObjects;
use thetis_stream::StreamSpec;
use thetis_stream::rebuild::{LostStream, own_stream, rebuild};
use thetis_types::clock::Clock;
use thetis_types::{Offset, OffsetRange, ShardId, StreamId, set_of};
use thetis_wal::object::marker;
use thetis_wal::object::rebuild::{Survey, SurveyedLog, survey};

use super::moved::{self, Parts};
use super::{PerhapsLost, RecoverError, Recovered, RecoveredPartition, RecoveredTopic};
use crate::clock::SystemEntropy;
use crate::error::Error;

/// A recovery that has read the bucket and written nothing yet. [`recover`](crate::recover()) does all its steps.
pub struct RecoveryPlan<'a> {
    objects: &'a dyn ObjectStore,
    saved: Saved,
    topics: Vec<TopicRecord>,
    shards: BTreeMap<ShardId, Shard>,
    found: Recovered,
}

impl fmt::Debug for RecoveryPlan<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecoveryPlan").field("found", &self.found).finish_non_exhaustive()
    }
}

/// What is left of a shard.
pub(super) struct Shard {
    survey: Survey,
    /// Logs that none of `streams` has.
    unclaimed: BTreeMap<StreamId, Vec<SurveyedLog>>,
    pub(super) streams: Vec<LostStream>,
}

impl Shard {
    /// The unclaimed streams that are not known to be deleted, and so are never erased.
    fn left_alone(&self) -> impl Iterator<Item = StreamId> {
        let is_dead = |logs: &[SurveyedLog]| logs.iter().all(|it| self.survey.is_dead(it.log));
        self.unclaimed.iter().filter(move |(_, logs)| !is_dead(logs)).map(|(stream, _)| *stream)
    }

    /// What is left of the stream `id`.
    pub(super) fn claim(&mut self, id: StreamId, spec: StreamSpec) -> LostStream {
        let logs = self.unclaimed.remove(&id).unwrap_or_default();
        LostStream::new(id, spec, logs).trimmed_to(self.survey.start_of(id))
    }
}

impl<'a> RecoveryPlan<'a> {
    /// Reads what `objects` have. `topic_defaults` must be those of the lost nodes. `progress` is called from time to
    /// time with the number of objects read and their bytes.
    ///
    /// # Errors
    /// See [`RecoverError`].
    pub fn read(
        objects: &'a dyn ObjectStore,
        topic_defaults: BTreeMap<String, String>,
        progress: impl FnMut(usize, u64),
    ) -> Result<RecoveryPlan<'a>, RecoverError> {
        let defaults = Defaults::new(topic_defaults).map_err(Error::from)?;
        let mut saved = Saved::read(objects)?;
        let is_cluster = saved.scope == Some(Scope::Cluster);
        let topics = if is_cluster {
            saved.take_topics().map_err(Error::from)?
        } else if marker::is_used_by_shard(&ShardObjects::new(objects, ShardId(1)))? {
            return Err(Error::NoTopics.into());
        } else {
            let (topics, flawed) = bucket::topics(objects)?;
            saved.flawed.extend(flawed);
            topics
        };
        let mut terms = kept::take_terms(&mut saved.records);
        let streams = topics.iter().flat_map(|topic| &topic.partitions);
        let places = moved::places(&saved.records).map_err(Error::from)?;
        let part = |id: &u64| places.get(&StreamId(*id)).map_or(StreamId(*id), |it| it.place.part);
        for shard in streams.map(|id| part(id).shard()).chain([ShardId(0)]) {
            terms.entry(shard).or_default();
        }
        let flawed =
            saved.flawed.drain(..).map(|(key, why)| Finding::whole(key.to_string(), 0, why));
        let mut found = Recovered { damaged: flawed.collect(), ..Recovered::default() };
        found.metadata = kept::count(&saved.records);
        let mut plan = RecoveryPlan { objects, saved, topics, shards: BTreeMap::new(), found };
        plan.survey(terms.keys().copied(), progress)?;
        if plan.topics.is_empty() && plan.saved.scope.is_none() {
            let is_empty = plan.found.objects == 0 && plan.found.damaged.is_empty();
            return Err(if is_empty { RecoverError::Empty } else { Error::NoTopics.into() });
        }
        plan.claim_partitions(&defaults, &places)?;
        plan.claim_own_streams(&defaults);
        plan.found.unclaimed = plan.shards.values().flat_map(Shard::left_alone).collect();
        if is_cluster {
            plan.found.shards = terms.keys().copied().collect();
            let key = |shard: ShardId| kept::recovered_shards_key().number(shard.0.into());
            plan.saved.records.extend(terms.into_iter().map(|(shard, term)| (key(shard), term)));
        }
        Ok(plan)
    }

    fn survey(
        &mut self,
        shards: impl Iterator<Item = ShardId>,
        mut progress: impl FnMut(usize, u64),
    ) -> Result<(), RecoverError> {
        let found = &mut self.found;
        for shard in shards {
            let survey = survey(&ShardObjects::new(self.objects, shard), |objects, bytes| {
                progress(found.objects + objects, found.bytes + bytes);
            })?;
            found.objects += survey.objects;
            found.bytes += survey.bytes;
            found.damaged.extend(survey.damaged.iter().cloned().map(|mut finding| {
                if shard != ShardId(0) {
                    finding.file = format!("{shard}/{}", finding.file);
                }
                finding
            }));
            let mut unclaimed: BTreeMap<StreamId, Vec<SurveyedLog>> = BTreeMap::new();
            for log in survey.logs() {
                unclaimed.entry(log.stream).or_default().push(log);
            }
            self.shards.insert(shard, Shard { survey, unclaimed, streams: Vec::new() });
        }
        Ok(())
    }

    /// Gives each partition its logs.
    fn claim_partitions(
        &mut self,
        defaults: &Defaults,
        places: &BTreeMap<StreamId, StoredPlace>,
    ) -> Result<(), Error> {
        for topic in &self.topics {
            let mut partitions = Vec::new();
            for (id, spec) in topic.streams(defaults)? {
                let next = places.get(&id).into_iter().flat_map(|place| &place.next);
                let all =
                    next.flat_map(|it| it.record.earlier().map(|it| it.part).chain([it.part]));
                let name = format!("{}/{}", topic.name, partitions.len());
                self.found.names.extend(all.chain([id]).map(|part| (part, name.clone())));
                let mut parts =
                    Parts { shards: &mut self.shards, records: &mut self.saved.records };
                let moved = places.get(&id).map(|place| parts.claim(place, &spec));
                let part = moved.as_ref().map_or(id, |current| current.id);
                let shard = self.shards.get_mut(&part.shard()).expect("its shard was surveyed");
                let stream = moved.unwrap_or_else(|| shard.claim(id, spec));
                let (range, gaps) = stream.left();
                let in_journal =
                    in_journal(&stream, range).into_iter().map(|(start, end)| PerhapsLost {
                        topic: topic.name.clone(),
                        partition: partitions.len(),
                        start,
                        end,
                    });
                self.found.perhaps_lost.extend(in_journal);
                partitions.push(RecoveredPartition { range, gaps });
                shard.streams.push(stream);
            }
            self.found.topics.push(RecoveredTopic { name: topic.name.clone(), partitions });
        }
        Ok(())
    }

    /// Gives the server's own streams, such as the cursor log, their logs. One with a gap could not be replayed, so it
    /// begins anew.
    fn claim_own_streams(&mut self, defaults: &Defaults) {
        let profile = defaults.typed().profile;
        let claimed = self.shards.values().flat_map(|shard| &shard.streams);
        let claimed: BTreeSet<StreamId> = set_of(claimed.map(|stream| stream.id));
        self.saved.records.retain(|key, value| {
            let Some((id, spec)) = own_stream(key, value, profile) else { return true };
            let Some(shard) = self.shards.get_mut(&id.shard()) else { return false };
            // The view of a partition that had moved.
            if claimed.contains(&id) {
                return true;
            }
            let stream = shard.claim(id, spec);
            let (range, gaps) = stream.left();
            if !gaps.is_empty() {
                let why = format!("objects lack offsets of {id}; what it had is lost");
                self.found.damaged.push(Finding::whole(key.to_string(), 0, why));
                return false;
            }
            let is_cursor_log = stream.spec.label == "own/cursors";
            self.found.cursor_logs += usize::from(is_cursor_log && range.start < range.end);
            shard.streams.push(stream);
            true
        });
    }

    /// What comes back, and what is lost.
    #[must_use]
    pub fn found(&self) -> &Recovered {
        &self.found
    }

    /// Asks the nodes of a cluster for a heartbeat, through a temporary object, and watches the bucket for 12 s. Without the
    /// right to write, it waits 30 minutes for the heartbeat of an idle cluster. A node that runs alone has no heartbeat, so
    /// this returns at once for its bucket.
    ///
    /// # Errors
    /// [`Error::ClusterRuns`], or the store did not respond.
    pub fn check_stopped(&self) -> Result<(), RecoverError> {
        if self.found.shards.is_empty() {
            return Ok(());
        }
        if cluster_runs(self.objects, self.saved.newest)? {
            return Err(Error::ClusterRuns.into());
        }
        Ok(())
    }

    /// Makes `dir` a data directory with what was found, completely or not at all. Changes no object.
    ///
    /// # Errors
    /// See [`RecoverError`].
    pub fn write(mut self, dir: &Path) -> Result<Recovered, RecoverError> {
        super::check_vacant(dir)?;
        let is_cluster = !self.found.shards.is_empty();
        super::write(dir, is_cluster, |meta, clock| self.write_metadata(meta, clock))?;
        Ok(self.found)
    }

    fn write_metadata(
        &mut self,
        meta: &Arc<dyn MetaStore>,
        clock: &dyn Clock,
    ) -> Result<(), Error> {
        // First: `rebuild` goes on from the stream numbers that were used.
        self.saved.restore(&**meta)?;
        for (id, Shard { survey, streams, .. }) in &mut self.shards {
            let meta = ScopedStore::new(Arc::clone(meta), shard_key(*id), None);
            let mut wanted = BTreeSet::new();
            for log in streams.iter().flat_map(LostStream::in_order) {
                survey.begin_at(log.log, log.start);
                wanted.insert(log.log);
            }
            let known = set_of(survey.logs().map(|log| log.log));
            marker::adopt(&ShardObjects::new(self.objects, *id), survey, &meta)?;
            survey.write(&wanted, &meta, clock, &SystemEntropy)?;
            rebuild(streams, &known, &meta)?;
        }
        Ok(TopicRecord::rebuild(&self.topics, &**meta)?)
    }
}

/// What of a stream only the journal can have had, when objects have `range` of it: what came before, unless it
/// was trimmed, and what came after the last copy.
fn in_journal(stream: &LostStream, range: OffsetRange) -> Vec<(Offset, Option<Offset>)> {
    let mut lost = Vec::new();
    if range.start > stream.trim() && !stream.was_trimmed() {
        lost.push((stream.trim(), Some(range.start)));
    }
    if stream.spec.profile.home().is_journal() && !stream.spec.profile.awaits_copy() {
        lost.push((range.end, None));
    }
    lost
}
