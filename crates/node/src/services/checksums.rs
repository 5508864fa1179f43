//! The file `meta.sums` (docs/formats/ownership.md#checksums). It keeps a node from serving with restored metadata that
//! lacks changes which nothing can bring back. The catalog says which records those are.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_catalog::{
    ChecksumFeed, ChecksumGeneration, Checksums, HighWaterMarks, KindSet, LINKS_KIND,
    accept_lost_changes, end_sessions, observe_changes,
};
use thetis_meta::{MetaError, MetaStore};
use thetis_stream::hash;
use thetis_types::jobs::{self, Job};
use tokio::sync::Notify;

use crate::Error;
use crate::config::settings::Settings;
use crate::service::Service;
use crate::startup::Startup;
use crate::storage::Storage;
use crate::supervisor::Tasks;

const FILE: &str = "meta.sums";
const VERSION: u64 = 1;

const SAVE_EVERY: Duration = Duration::from_secs(1);

/// What the file says.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Seen {
    node: u64,
    generation: u64,
    /// The hash of the last `data.restored`.
    restored: u64,
    /// The kinds that this node may have changed after it read the checksums.
    changing: KindSet,
    marks: HighWaterMarks,
    sums: Checksums,
}

impl Seen {
    fn encode(&self) -> Vec<u8> {
        let numbers = [
            VERSION,
            self.node,
            self.generation,
            self.restored,
            self.changing,
            self.marks.missed_changes,
            self.marks.first_schema_id,
        ];
        let mut bytes =
            Vec::from_iter(numbers.iter().chain(&self.sums).flat_map(|it| it.to_le_bytes()));
        bytes.extend(hash(&bytes).to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Seen> {
        let numbers = Vec::from_iter(bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes));
        let (&[VERSION, node, generation, restored, changing], rest) =
            numbers.split_first_chunk()?
        else {
            return None;
        };
        let [missed_changes, first_schema_id, ref sums @ .., _] = *rest else { return None };
        let marks = HighWaterMarks { missed_changes, first_schema_id };
        let seen =
            Seen { node, generation, restored, changing, marks, sums: sums.try_into().ok()? };
        (seen.encode() == bytes).then_some(seen)
    }

    /// In place, which needs no free space.
    fn write(&self, path: &Path) -> io::Result<()> {
        let mut file = File::options().write(true).create(true).truncate(false).open(path)?;
        let bytes = self.encode();
        file.write_all(&bytes)?;
        file.set_len(bytes.len() as u64)?;
        file.sync_all()
    }
}

/// Keeps the file up to date.
struct Writer {
    meta: Arc<dyn MetaStore>,
    path: PathBuf,
    feed: ChecksumFeed,
    seen: Seen,
    /// The file or the metadata's generation is out of date, even if no checksum changes.
    is_due: bool,
    /// The metadata has at least this generation.
    confirmed: u64,
    /// The kinds that this node has changed since the job's last step.
    changed: KindSet,
    /// Told if the metadata goes back.
    gone_back: Arc<Notify>,
}

impl Writer {
    /// Makes sure that the file does not vouch for these kinds. Only the first change after a quiet second waits for it.
    fn note_change(&mut self, kinds: KindSet) {
        self.changed |= kinds;
        if kinds & !self.seen.changing != 0 {
            self.try_save(self.seen.changing | kinds);
        }
    }

    /// A failure is left to the job.
    fn try_save(&mut self, changing: KindSet) {
        if let Err(error) = self.save(changing) {
            tracing::debug!(%error, "{FILE} is out of date");
        }
    }

    fn save(&mut self, changing: KindSet) -> Result<(), Box<dyn std::error::Error>> {
        let sums = self.feed.read()?;
        self.is_due |= (sums, changing) != (self.seen.sums, self.seen.changing);
        if self.is_due {
            let stored = ChecksumGeneration::of(self.seen.node);
            if stored.read(&*self.meta)? < self.confirmed {
                // The file stays as it is, for the next start.
                self.gone_back.notify_one();
                return Ok(());
            }
            let marks = HighWaterMarks::read(&*self.meta)?;
            let generation = self.seen.generation + 1;
            self.seen = Seen { generation, changing, marks, sums, ..self.seen };
            // CRASH: the metadata first, so only a restore leaves it behind the file.
            stored.write(&*self.meta, generation)?;
            self.confirmed = self.seen.generation;
            self.seen.write(&self.path)?;
            self.is_due = false;
        }
        Ok(())
    }
}

pub(crate) struct ChecksumService(Arc<Mutex<Writer>>);

impl ChecksumService {
    /// Compares the metadata with the file. Call it before any user is let in. Blocks.
    pub(crate) fn open(
        storage: &Storage,
        settings: &Settings,
        startup: &Startup,
    ) -> Result<ChecksumService, Error> {
        let (meta, path) = (&storage.catalog().environment().meta, settings.data_dir.join(FILE));
        let node = storage.node().unsigned_abs().into();
        let found = fs::read(&path).ok().and_then(|it| Seen::decode(&it));
        let old = found.filter(|it| it.node == node).unwrap_or(Seen { node, ..Seen::default() });
        let restored = match &settings.data_restored[..] {
            "" => old.restored,
            name => hash(name.as_bytes()),
        };
        let compare = || {
            let (mut feed, mut lost) = (ChecksumFeed::new(meta.clone()), Vec::new());
            let stored = ChecksumGeneration::of(node);
            if let Some(clustered) = storage.clustered()
                && stored.read(&**meta)? < old.generation
                && let Err(error) = clustered.cluster().catch_up_with_bucket()
            {
                tracing::warn!(%error, "the metadata is from a backup, and has not caught up");
            }
            let generation = stored.read(&**meta)?;
            let marks = HighWaterMarks::read(&**meta)?;
            // Another node's change may have missed the bucket, although this node's generation has not.
            if generation < old.generation || marks.missed_changes < old.marks.missed_changes {
                lost = feed.lost_since(&old.sums, old.changing)?;
                if lost.is_empty() || restored != old.restored {
                    go_on_after_restore(storage, &old, &lost)?;
                }
            }
            Ok((feed, generation, lost))
        };
        let is_retryable = |error: &MetaError| storage.is_worth_waiting(error.kind());
        let (feed, generation, lost) = startup.retry("the metadata", is_retryable, compare)?;
        if !lost.is_empty() {
            let what = format!(
                "the metadata is older than {FILE}, and lacks later changes of: {}",
                lost.join("; ")
            );
            if restored == old.restored {
                return Err(Error::failed(what).hint(
                    "this node has served no client. Start it with its current bucket, if it has one, or restore newer metadata. To go \
                     on without those changes, read what that means in docs/operations/copies.md, and set data.restored to a new \
                     name. A new store needs an empty directory",
                ));
            }
            tracing::warn!("{what}");
        }
        let seen = Seen { generation: generation.max(old.generation), restored, ..old };
        let is_due = generation < old.generation || seen != old || !lost.is_empty();
        let (meta, gone_back) = (meta.clone(), Arc::default());
        let mut writer =
            Writer { meta, path, feed, seen, is_due, confirmed: generation, changed: 0, gone_back };
        // Before clients change anything, or the next start would take that for a loss.
        if is_due {
            writer.try_save(0);
        }
        let writer = Arc::new(Mutex::new(writer));
        // With a bucket, a change waits for its backup instead.
        if settings.objects_url.0.is_none() {
            let writer = Arc::downgrade(&writer);
            let observer =
                move |kinds| writer.upgrade().iter().for_each(|it| it.lock().note_change(kinds));
            observe_changes(storage.catalog(), Box::new(observer));
        }
        Ok(ChecksumService(writer))
    }
}

/// Makes harmless what metadata that is older than the file has lost.
fn go_on_after_restore(storage: &Storage, seen: &Seen, lost: &[&str]) -> Result<(), MetaError> {
    let environment = storage.catalog().environment();
    end_sessions(&*environment.meta)?;
    // One that has failed over since would copy its source's records behind those that were written here.
    if lost.contains(&LINKS_KIND) {
        thetis_link::pause_all(environment.meta.clone())?;
    }
    if !lost.is_empty() {
        accept_lost_changes(&*environment.meta, seen.marks, environment.clock.wall_ms())?;
    }
    Ok(())
}

impl Service for ChecksumService {
    fn run(&mut self, tasks: &mut Tasks) {
        let (writer, gone_back) = (self.0.clone(), self.0.lock().gone_back.clone());
        tasks.job(Job::every("checksums", SAVE_EVERY), move || {
            let mut writer = writer.lock();
            // For one more step, because a watch may lag.
            let changing = std::mem::take(&mut writer.changed);
            writer.save(changing).unwrap_or_else(|error| jobs::delayed(FILE, error));
        });
        tasks.guard("the watch over the metadata", async move {
            gone_back.notified().await;
            Err(Error::failed("the metadata was replaced by an older copy while the node ran")
                .hint("stop all nodes, and then start them again"))
        });
    }

    fn close(&self) {
        self.0.lock().try_save(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_has_the_documented_bytes_and_damage_is_noticed() {
        let seen = Seen {
            node: 2,
            generation: 3,
            sums: [0, 4, 0, 0, 0, 0, 0, 0, 0, 0],
            ..Seen::default()
        };
        let golden = include_bytes!("../../golden/meta-v1.sums");
        assert_eq!(seen.encode(), golden);
        assert_eq!(Seen::decode(golden), Some(seen));
        for place in 0..golden.len() {
            let mut damaged = *golden;
            damaged[place] ^= 1;
            assert_eq!((Seen::decode(&damaged), Seen::decode(&golden[..place])), (None, None));
        }
    }
}
