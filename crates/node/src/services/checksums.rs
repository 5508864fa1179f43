//! The file `changes.sums` (docs/formats/ownership.md#checksums). It keeps a node from serving with restored metadata that
//! lacks changes which nothing can bring back. The catalog says which records those are.

mod file;
mod notice;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_admin::ClusterMember as _;
use thetis_catalog::{
    ChecksumFeed, ChecksumGeneration, HighWaterMarks, KindSet, LINKS_KIND, RARE_KINDS, RIGHTS,
    accept_lost_changes, end_sessions, observe_changes,
};
use thetis_meta::{MetaError, MetaStore};
use thetis_net::peer::{self, Incoming};
use thetis_os::Directory;
use thetis_stream::hash;
use thetis_types::jobs::{self, Job};
use tokio::sync::Notify;

use self::file::ChecksumFile;
use self::notice::{ChangeEvidence, ChangeNotices};
use crate::Error;
use crate::config::settings::Settings;
use crate::port::NodePort;
use crate::service::Service;
use crate::startup::Startup;
use crate::storage::Storage;
use crate::supervisor::Tasks;

const FILE: &str = "changes.sums";

const SAVE_EVERY: Duration = Duration::from_secs(1);

/// Keeps the file up to date.
struct ChecksumWriter {
    meta: Arc<dyn MetaStore>,
    directory: Directory,
    feed: ChecksumFeed,
    seen: ChecksumFile,
    /// The file or the metadata's generation is out of date, even if no checksum changes.
    is_due: bool,
    /// The metadata has at least this generation.
    confirmed: u64,
    /// The kinds that have changed since the job's last step.
    changed: KindSet,
    /// Told if the metadata goes back.
    gone_back: Arc<Notify>,
}

impl ChecksumWriter {
    /// Makes sure that the file does not vouch for these kinds. That takes a write for each change of rights, and
    /// otherwise for the first change after a quiet second.
    fn note_change(&mut self, kinds: KindSet) {
        self.changed |= kinds;
        self.is_due |= kinds & RIGHTS != 0;
        if kinds & (RIGHTS | !self.seen.changing) != 0 {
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
            self.seen = ChecksumFile { generation, changing, marks, sums, ..self.seen };
            // CRASH: the metadata first, so only a restore leaves it behind the file.
            stored.write(&*self.meta, generation)?;
            self.confirmed = self.seen.generation;
            self.seen.write(&self.directory)?;
            self.is_due = false;
        }
        Ok(())
    }

    /// Refuses metadata that lacks changes which the file has seen.
    fn open(
        storage: &Storage,
        settings: &Settings,
        startup: &Startup,
    ) -> Result<ChecksumWriter, Error> {
        let meta = &storage.catalog().environment().meta;
        // Like the journals: a cluster's node rebuilds a deleted directory, and one that runs alone follows a renamed one.
        let open = if storage.clustered().is_some() { Directory::at_path } else { Directory::hold };
        let directory = open(&settings.data_dir).map_err(|error| {
            Error::failed(format!("could not open the directory of {FILE}: {error}"))
        })?;
        let node = storage.node().unsigned_abs().into();
        let old = ChecksumFile::read(&directory.path().join(FILE), node);
        let restored = match &settings.data_restored[..] {
            "" => old.restored,
            name => hash(name.as_bytes()),
        };
        let compare = || {
            let (mut feed, mut lost) = (ChecksumFeed::new(meta.clone()), Vec::new());
            let stored = ChecksumGeneration::of(node);
            if let Some(clustered) = storage.clustered()
                && stored.read(&**meta)? < old.generation
                && let Err(error) = clustered.cluster().storage.copies.catch_up()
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
        let seen = ChecksumFile { generation: generation.max(old.generation), restored, ..old };
        let is_due = generation < old.generation || seen != old || !lost.is_empty();
        let (meta, gone_back) = (meta.clone(), Arc::default());
        let mut writer = ChecksumWriter {
            meta,
            directory,
            feed,
            seen,
            is_due,
            confirmed: generation,
            changed: 0,
            gone_back,
        };
        // Before clients change anything, or the next start would take that for a loss.
        if is_due {
            writer.try_save(0);
        }
        Ok(writer)
    }
}

/// Makes harmless what metadata that is older than the file has lost.
fn go_on_after_restore(
    storage: &Storage,
    seen: &ChecksumFile,
    lost: &[&str],
) -> Result<(), MetaError> {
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

pub(crate) struct ChecksumService {
    writer: Arc<Mutex<ChecksumWriter>>,
    notices: Arc<ChangeNotices>,
    incoming: Option<Incoming>,
}

impl ChecksumService {
    /// Compares the metadata with the file. Call it before any user is let in. Blocks.
    pub(crate) fn open(
        storage: &Storage,
        settings: &Settings,
        startup: &Startup,
        port: Option<&NodePort>,
    ) -> Result<ChecksumService, Error> {
        let writer = Arc::new(Mutex::new(ChecksumWriter::open(storage, settings, startup)?));
        let has_bucket = settings.objects_url.0.is_some();
        // Without a bucket, Raft's metadata is never restored apart from the nodes' directories.
        let is_raft = storage.clustered().is_some_and(|it| it.external_store().is_none());
        let port = port.filter(|_| has_bucket || !is_raft);
        let evidence = match has_bucket {
            true => ChangeEvidence::Claim(storage.clustered().map(Arc::downgrade)),
            false => ChangeEvidence::File(Arc::downgrade(&writer)),
        };
        let peers = port.map(|it| it.peers.clone());
        let notices = ChangeNotices::new(storage, peers, evidence);
        let noticed = if has_bucket { RARE_KINDS } else { KindSet::MAX };
        let sender = Arc::downgrade(&notices);
        let observer = move |kinds| {
            if let Some(sender) = sender.upgrade().filter(|_| kinds & noticed != 0) {
                sender.tell_all(kinds);
            }
        };
        observe_changes(storage.catalog(), Box::new(observer));
        let incoming = port.map(|it| it.port.incoming(peer::Service::Changes));
        Ok(ChecksumService { writer, notices, incoming })
    }
}

impl Service for ChecksumService {
    fn run(&mut self, tasks: &mut Tasks) {
        if let Some(incoming) = self.incoming.take() {
            let served = self.notices.clone().serve(incoming, tasks.stop());
            tasks.spawn("the service for notices of changes", served);
        }
        let (writer, gone_back) = (self.writer.clone(), self.writer.lock().gone_back.clone());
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
        self.writer.lock().try_save(0);
    }
}
