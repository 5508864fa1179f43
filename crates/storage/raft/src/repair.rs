//! Keeps a member running. After damage or a fault of the disk it ends the run, opens and repairs the files as a start
//! does, and begins another run. Owns what operators are told about that.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_meta::{EMBEDDED_FILE, MetaError, Refusal};
use thetis_net::told_to_stop;
use thetis_types::measure::Samples;
use thetis_types::{Fault, FaultCode, boxed};
use tokio::sync::watch;
use tokio::task::{JoinSet, block_in_place};
use tokio::time::{Instant, sleep, sleep_until};

use crate::addresses::search::{report, search};
use crate::files::{Before, Files, set_aside};
use crate::reach::probing;
use crate::router::Router;
use crate::run::Run;
use crate::session::Host;
use crate::types::unavailable;
use crate::verify::FileDamage;
use crate::voting::regain::regain;
use crate::{chores, elections};

/// Time between two attempts to begin a run.
const RESTART_BACKOFF: Duration = Duration::from_secs(1);

/// A run begins only when a file of this size can be written, so that a member on a full disk does not come and go.
const ROOM_FILE: &str = "raft.room";
const ROOM_BYTES: usize = 1 << 20;

/// What was found and repaired since the member was opened.
#[derive(Default)]
pub(crate) struct Findings {
    state: Mutex<Tally>,
    /// Why the member has given up.
    pub(crate) failure: watch::Sender<Option<String>>,
    /// Whether that is because the cluster has removed it. Set before `failure`.
    pub(crate) is_removed: std::sync::atomic::AtomicBool,
}

#[derive(Default)]
struct Tally {
    /// Why there is no run.
    outage: Option<String>,
    /// Damage whose repair is not complete.
    damage: Vec<FileDamage>,
    found: u64,
    repaired: u64,
}

impl Findings {
    pub(crate) fn note_damage(&self, damage: Vec<FileDamage>) {
        let tally = &mut *self.state.lock();
        for found in damage {
            tracing::error!(what = found.why, "the cluster's metadata is damaged on this node");
            tally.damage.push(found);
            tally.found += 1;
        }
    }

    /// Notes that all damage is repaired.
    pub(crate) fn note_repair(&self) {
        let tally = &mut *self.state.lock();
        if !tally.damage.is_empty() {
            tracing::info!("the cluster's metadata is repaired on this node");
            tally.damage.clear();
            tally.repaired = tally.found;
        }
    }

    /// The damage whose repair is not complete, or else why the files are not in use; and the repairs so far.
    pub(crate) fn progress(&self) -> (Vec<FileDamage>, u64) {
        let tally = self.state.lock();
        let outage = tally.outage.clone().filter(|_| tally.damage.is_empty());
        // An outage concerns the metadata as a whole.
        let outage = outage.map(|why| FileDamage { file: EMBEDDED_FILE, why });
        (tally.damage.iter().cloned().chain(outage).collect(), tally.repaired)
    }

    pub(crate) fn faults(&self, run: &Run) -> Vec<Fault> {
        let tally = self.state.lock();
        let what = if let Some(failure) = &*self.failure.borrow() {
            return vec![Fault::new(FaultCode::StorageStopped, "metadata", failure.clone())];
        } else if let Some(outage) = &tally.outage {
            format!(
                "this node cannot keep the cluster's metadata: {outage}; it resumes by itself when its disk has room and works"
            )
        } else if run.voting.gap().is_some() {
            let found: String = tally.damage.iter().map(|it| format!(" ({})", it.why)).collect();
            format!(
                "the cluster's metadata was damaged on this node{found}; it has no vote until a leader has sent it again; start the \
                 other nodes"
            )
        } else if !run.leads() && run.reach.is_uncalled() {
            "this node follows no leader of the cluster's metadata; more than half of the nodes that vote must run, and this node \
             and they must be able to connect to each other, in both directions"
                .to_owned()
        } else {
            return Vec::new();
        };
        let is_damaged = tally.outage.is_some() || run.voting.gap().is_some();
        let code =
            if is_damaged { FaultCode::MetadataDamaged } else { FaultCode::MetadataUnavailable };
        vec![Fault::new(code, "metadata", what)]
    }

    pub(crate) fn measure(&self, into: &mut Samples) {
        let tally = self.state.lock();
        let help = "Times that damage was found in this node's files of the cluster's metadata";
        into.counter("cluster_metadata_damage_found", help, tally.found);
        into.counter(
            "cluster_metadata_damage_repaired",
            "Repairs of this node's files of the cluster's metadata",
            tally.repaired,
        );
    }
}

/// Runs a member's own work.
#[derive(Clone)]
pub(crate) struct Supervisor {
    pub(crate) directory: PathBuf,
    pub(crate) host: Host,
    pub(crate) router: Arc<Router>,
    pub(crate) findings: Arc<Findings>,
}

impl Supervisor {
    /// Until the member is told to stop, or cannot be repaired. The library has stopped when this returns.
    pub(crate) async fn supervise(self, mut stop: watch::Receiver<bool>) {
        loop {
            let run = self.host.run();
            let earliest_restart = Instant::now() + RESTART_BACKOFF;
            let mut tasks = self.spawn_tasks(&run);
            let trouble = tokio::select! {
                () = told_to_stop(&mut stop) => None,
                why = chores::until_excluded(&run, &self.router, &self.host.address, &self.findings) => self.give_up(why),
                why = report(&run, &self.router, &self.host.address) => self.give_up(why),
                why = run.ended() => Some(why),
                why = first_failure(&mut tasks) => Some(why),
            };
            tasks.shutdown().await;
            let _ = run.leader.raft.shutdown().await;
            // If it fails, the card is a second older.
            let _ = block_in_place(|| run.log.stamp(&run.members()));
            let Some(why) = trouble else { return };
            tracing::error!(
                why,
                "this node stops its part in the cluster's metadata, and starts it again"
            );
            self.findings.state.lock().outage = Some(why);
            let restarted = tokio::select! {
                () = told_to_stop(&mut stop) => return,
                restarted = self.restart(&run, earliest_restart) => restarted,
            };
            if let Err(error) = restarted {
                self.findings.failure.send_replace(Some(error.to_string()));
                return self.router.stop();
            }
        }
    }

    /// Ends the member's part for good. Returns no trouble to recover from.
    fn give_up(&self, why: String) -> Option<String> {
        self.findings.failure.send_replace(Some(why));
        self.router.stop();
        None
    }

    fn spawn_tasks(&self, run: &Arc<Run>) -> JoinSet<io::Result<()>> {
        let mut tasks = JoinSet::new();
        let shared = || (Arc::clone(run), self.clone());
        // Each of these two blocks on the disk, and must not hold up the rest.
        let (run, this) = shared();
        tasks.spawn(boxed(
            async move { chores::maintain(&run, &this.directory, &this.findings).await },
        ));
        let (run, this) = shared();
        tasks.spawn(boxed(async move {
            if run.voting.gap().is_none() {
                this.findings.note_repair();
            }
            regain(&run, &this.router).await?;
            this.findings.note_repair();
            elections::campaign(&run).await.map_err(io::Error::other)
        }));
        let (run, _) = shared();
        tasks.spawn(boxed(async move {
            elections::send_heartbeats(&run).await.map_err(io::Error::other)
        }));
        let (run, this) = shared();
        tasks.spawn(boxed(async move {
            tokio::join!(
                chores::sweep(&run),
                chores::postpone_leases(&run),
                probing::watch(&run),
                search(&run, &this.router),
            );
            Ok(())
        }));
        tasks
    }

    /// Tries until there is another run. Fails only for damage that cannot be repaired.
    async fn restart(&self, old: &Run, earliest: Instant) -> Result<(), MetaError> {
        let seen = chores::damage(old);
        let is_noted = !seen.is_empty();
        self.findings.note_damage(seen);
        let before = block_in_place(|| self.release(old));
        sleep_until(earliest).await;
        loop {
            match self.start(old, &before, is_noted).await {
                Ok(run) => {
                    // First: no read of the new run may return while the watches look complete.
                    before.replica.wake_watches();
                    self.host.run.send_replace(run);
                    self.findings.state.lock().outage = None;
                    return Ok(());
                }
                Err(error @ MetaError::Refused(Refusal::Corrupt { .. })) => return Err(error),
                Err(MetaError::Refused(Refusal::Unavailable { cause })) => {
                    self.findings.state.lock().outage = Some(cause.to_string());
                }
                Err(error) => self.findings.state.lock().outage = Some(error.to_string()),
            }
            sleep(RESTART_BACKOFF).await;
        }
    }

    /// Saves what can be saved, and lets go of the files.
    fn release(&self, old: &Run) -> Before {
        let replica = Arc::clone(&old.leader.applied.replica);
        // The rows may all be readable still: from memory, or because the damage is in a page that is not in use.
        let saved = match replica.file().damage() {
            Some(_) => replica.rewrite(|| set_aside(&self.directory, EMBEDDED_FILE)),
            None => replica.flush(),
        };
        if let Err(error) = saved {
            tracing::debug!(%error, "the metadata is as it was last flushed, or damaged");
        }
        replica.release();
        old.log.file().release();
        // A sole voter commits only what it has flushed, and no other member could fill a gap.
        let is_sole = old.members().voter_ids().eq([old.log.card().identity.member.0]);
        Before {
            replica,
            card: old.log.card(),
            last: if is_sole { old.log.last_flushed() } else { old.log.last() },
            is_log_suspect: old.log.file().damage().is_some(),
            gap: old.voting.gap(),
            divergence: old.divergence.lock().clone(),
        }
    }

    async fn start(
        &self,
        old: &Run,
        before: &Before,
        is_noted: bool,
    ) -> Result<Arc<Run>, MetaError> {
        let mut files = block_in_place(|| {
            check_room(&self.directory).map_err(unavailable)?;
            Files::open(&self.directory, Some(before))
        })?;
        if !is_noted {
            self.findings.note_damage(std::mem::take(&mut files.damage));
        }
        let clock = Arc::clone(&old.leader.applied.clock);
        Run::start(files, Arc::clone(&old.links), clock, old.silence).await
    }
}

async fn first_failure(tasks: &mut JoinSet<io::Result<()>>) -> String {
    while let Some(ended) = tasks.join_next().await {
        if let Err(error) = ended.unwrap_or_else(|panic| Err(io::Error::other(panic))) {
            return error.to_string();
        }
    }
    std::future::pending().await
}

fn check_room(directory: &Path) -> io::Result<()> {
    let path = directory.join(ROOM_FILE);
    let mut file = File::create(&path)?;
    fs::remove_file(&path)?;
    file.write_all(&vec![1; ROOM_BYTES])?;
    file.sync_data()
}
