//! What a member does by itself at intervals: it ends leases, flushes, compacts its log, scrubs its files, and
//! notices that it was removed.

use std::io;
use std::path::Path;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use thetis_meta::EMBEDDED_FILE;
use tokio::task::block_in_place;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use crate::addresses::search::find_twin;
use crate::card::{CARD_FILE, Card};
use crate::log::LOG_FILE;
use crate::message::{Call, REMOVED};
use crate::repair::Findings;
use crate::router::Router;
use crate::run::Run;
use crate::verify::FileDamage;

const CHORES: Duration = Duration::from_secs(1);

/// The log is cut when it has grown by so many bytes or entries since the last cut. The half before that stays, for
/// members that are a little behind; the others get a snapshot.
const CUT_AFTER_BYTES: u64 = 32 << 20;
const CUT_AFTER_ENTRIES: u64 = 8192;
/// A quiet log is cut after this time, since each start reads all of it. A wrong clock costs at most a snapshot.
const CUT_AFTER_MS: u64 = 24 * 60 * 60 * 1000;

/// The scrub reads so many bytes of each file after so many [`crate::Options::silence`]s.
const SCRUB_BYTES: usize = 8 << 20;
const SCRUB_SILENCES: u32 = 5;

/// Ends expired leases at intervals, and never returns. A read ends them too; a watcher does not read, and needs this.
pub(crate) async fn sweep(run: &Run) {
    loop {
        sleep(CHORES).await;
        if run.leads() {
            let _ = run.leader.answer(Call::Sweep).await;
        }
    }
}

/// Stops the time of leases while this leader is held up, or waits for a quorum: no node could renew its lease then. Never
/// returns.
pub(crate) async fn postpone_leases(run: &Run) {
    let step = run.silence / 4;
    loop {
        let began = Instant::now();
        sleep(step).await;
        let acked = run.leader.raft.metrics().borrow_watched().last_quorum_acked;
        let is_waiting =
            acked.is_some_and(|it| it.elapsed() > run.silence) && !run.other_voters().is_empty();
        let delay = if is_waiting { began.elapsed() } else { began.elapsed().saturating_sub(step) };
        if run.leads() && delay > step / 2 {
            run.leader.applied.postpone_leases(delay);
        }
    }
}

/// Returns the reason once the cluster has removed this member or calls another process in its place. No leader tells it
/// that unasked.
pub(crate) async fn until_excluded(
    run: &Run,
    router: &Router,
    address: &str,
    findings: &Findings,
) -> String {
    loop {
        sleep(CHORES).await;
        // One without entries may not have been added yet.
        let has_joined = *run.leader.applied.index.borrow() > 0;
        let is_forgotten = has_joined && !run.leads() && run.reach.is_uncalled();
        // First: the next question also reports this address, and would take the place of the other process.
        if is_forgotten && let Some(why) = find_twin(run, address).await {
            return why;
        }
        if is_forgotten && router.is_removed(run.member, address).await {
            findings.is_removed.store(true, std::sync::atomic::Ordering::Relaxed);
            return REMOVED.to_owned();
        }
    }
}

/// Looks after the files until one of them fails or is found damaged.
pub(crate) async fn maintain(run: &Run, directory: &Path, findings: &Findings) -> io::Result<()> {
    let mut due = interval(CHORES);
    due.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut scrubbed = due.tick().await;
    let mut stamped = run.log.last();
    // The last entry whose effect is flushed, and the last one when the log was cut.
    let mut flushed = 0;
    let mut cut = 0;
    let clock = &run.leader.applied.clock;
    let mut cut_ms = clock.wall_ms();
    let replica = &run.leader.applied.replica;
    loop {
        let now = due.tick().await;
        if now - scrubbed >= run.silence * SCRUB_SILENCES {
            block_in_place(|| scrub(run, directory));
            scrubbed = now;
        }
        block_in_place(|| repair_card(run, directory, findings))?;
        let divergence = run.divergence.lock().clone();
        if let Some(damage) = divergence.or_else(|| Some(damage(run).first()?.why.clone())) {
            return Err(io::Error::other(damage));
        }
        let last = run.log.last();
        let members = run.members();
        if last != stamped || *members != run.log.card().members {
            block_in_place(|| run.log.stamp(&members))?;
            stamped = last;
        }
        let applied = *run.leader.applied.index.borrow();
        if applied > flushed {
            block_in_place(|| replica.flush()).map_err(io::Error::other)?;
            flushed = applied;
        }
        let is_old = applied > cut && clock.wall_ms().abs_diff(cut_ms) >= CUT_AFTER_MS;
        if is_old || run.log.grown_bytes() > CUT_AFTER_BYTES || applied - cut > CUT_AFTER_ENTRIES {
            let trigger = run.leader.raft.trigger();
            trigger.snapshot().await.map_err(io::Error::other)?;
            // A restart forgets the last cut, and the next restart may come before the second one.
            let until = cut.max(applied.saturating_sub(CUT_AFTER_ENTRIES));
            trigger.purge_log(until).await.map_err(io::Error::other)?;
            run.log.begin_to_grow();
            (cut, cut_ms) = (applied, clock.wall_ms());
        }
    }
}

/// What reads and the scrub have found in the log and in the metadata.
pub(crate) fn damage(run: &Run) -> Vec<FileDamage> {
    let of = |file, what| FileDamage { file, why: format!("{file}: {what}") };
    let log = run.log.file().damage().map(|what| of(LOG_FILE, what));
    let metadata = run.leader.applied.replica.file().damage();
    log.into_iter().chain(metadata.map(|what| of(EMBEDDED_FILE, what))).collect()
}

fn scrub(run: &Run, directory: &Path) {
    run.log.file().scrub(&directory.join(LOG_FILE), SCRUB_BYTES);
    run.leader.applied.replica.file().scrub(&directory.join(EMBEDDED_FILE), SCRUB_BYTES);
}

/// Reads the card, and says what is wrong with it.
pub(crate) fn card_damage(run: &Run, directory: &Path) -> Option<FileDamage> {
    let expected = run.log.card();
    // A vote may have made it newer meanwhile.
    let is_sound =
        |card: &Card| card.identity == expected.identity && card.generation >= expected.generation;
    let is_sound = Card::read(directory).is_ok_and(|card| card.as_ref().is_some_and(is_sound));
    (!is_sound)
        .then(|| FileDamage { file: CARD_FILE, why: format!("{CARD_FILE} is changed or lost") })
}

fn repair_card(run: &Run, directory: &Path, findings: &Findings) -> io::Result<()> {
    if let Some(damage) = card_damage(run, directory) {
        findings.note_damage(vec![damage]);
        run.log.stamp(&run.members())?;
        if run.voting.gap().is_none() {
            findings.note_repair();
        }
    }
    Ok(())
}
