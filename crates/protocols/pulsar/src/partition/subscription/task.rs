//! The task of a subscription. It runs passes of `send`, and between them does what may wait: reads, writes and sleeps.
//! Each subscription has its own, so one that waits for a disk or a bucket holds up no other.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use thetis_cursor::Cursor;
use thetis_stream::{Follower, Lifecycle, Read, ReadError};
use thetis_types::{Offset, OffsetRange};
use tokio::sync::Notify;

use super::Subscription;
use super::ahead::Reader;
use super::send::{RETRY_DELAY, Stop};
use crate::configuration::SKIPS_DAMAGE;
use crate::error::Refused;
use crate::partition::Partition;
use crate::runtime;
use crate::transactions::{TransactionId, Transactions};

/// Bytes of one read in a compacted view.
const VIEW_READ_BYTES: usize = 256 << 10;

/// How often a subscription that begins behind a message of an open transaction looks whether that has ended.
const BEHIND_OPEN_DELAY: Duration = Duration::from_millis(200);

/// How often a subscription that has stopped at damaged records reads them again.
const DAMAGE_DELAY: Duration = Duration::from_secs(2);

/// What the task does next. A wait also ends after its duration, or when the task is woken.
enum Step {
    /// There may be more to send.
    Again,
    /// The newest entries were read, and are to be sent in the same turn.
    Send,
    /// There are no consumers.
    Idle,
    /// Nothing can be sent, whatever the stream gets.
    Wait(Option<Duration>),
    /// Nothing can be sent before the stream changes.
    Follow(Option<Duration>),
    /// The next entry belongs to this open transaction.
    WaitFor(Arc<Transactions>, TransactionId, Option<Duration>),
}

/// Sends what comes until the subscription is gone.
pub(super) async fn run(subscription: Weak<Subscription>, wake: Arc<Notify>, mut reader: Reader) {
    let follower = Follower::default();
    let mut following = None;
    // PERF: it stays registered while new entries wake the task.
    let mut woken = pin!(wake.notified());
    loop {
        let step = {
            let Some(subscription) = subscription.upgrade() else { return };
            let Some(partition) = subscription.partition.upgrade() else { return };
            subscription.step(&partition, &mut reader).await.unwrap_or_else(|refused| {
                let (name, why) = (&subscription.name, &refused.message);
                tracing::warn!(topic = %partition.name, name, why, "messages cannot be read now");
                Step::Wait(Some(RETRY_DELAY))
            })
        };
        let let_go_within = reader.let_go_within();
        let mut wait = async |due: Option<Duration>| {
            let is_woken = match due.into_iter().chain(let_go_within).min() {
                Some(due) => runtime::timeout(due, woken.as_mut()).await.is_ok(),
                None => {
                    woken.as_mut().await;
                    true
                }
            };
            if is_woken {
                woken.set(wake.notified());
            }
        };
        match step {
            Step::Again => tokio::task::yield_now().await,
            Step::Send => {}
            Step::Idle => {
                following = None;
                wait(None).await;
            }
            Step::Wait(due) => wait(due).await,
            // The stream may have changed since the pass, so another one comes before the first wait.
            Step::Follow(_) if following.is_none() => {
                following = Some(follower.follow(&reader.stream, 0))
            }
            Step::Follow(due) => tokio::select! {
                biased;
                _ = follower.next_marked() => {}
                () = wait(due) => {}
            },
            Step::WaitFor(transactions, id, due) => tokio::select! {
                biased;
                () = wait(due) => {}
                _ = transactions.ended(id) => {}
            },
        }
        tokio::task::coop::consume_budget().await;
    }
}

impl Subscription {
    /// Sends what can be sent, and reads more if that is needed.
    async fn step(&self, partition: &Partition, reader: &mut Reader) -> Result<Step, Refused> {
        let mut stop = self.send(partition).await?;
        if let Stop::Unread { at, recent, due } = stop {
            let step = self.read(partition, reader, at, recent, due).await?;
            if !self.inner.lock().unsent.is_uncharged {
                return Ok(step);
            }
            stop = self.send(partition).await?;
        }
        if reader.let_go() {
            self.inner.lock().unsent.drop_ahead();
        }
        Ok(match stop {
            Stop::TurnOver | Stop::Unread { .. } => Step::Again,
            Stop::Unversioned(at, sharing) => {
                self.find_versions(partition, at, &sharing)?;
                Step::Again
            }
            Stop::NoConsumers => Step::Idle,
            Stop::Blocked(due) => Step::Wait(due),
            Stop::AtEnd(due) => {
                reader.release();
                Step::Follow(due)
            }
        })
    }

    /// Reads what lies at `at`, unless `recent` has it.
    async fn read(
        &self,
        partition: &Partition,
        reader: &mut Reader,
        at: Offset,
        recent: Option<Read>,
        due: Option<Duration>,
    ) -> Result<Step, Refused> {
        let end = self.stream.visible_end();
        let source = self.inner.lock().source.clone();
        let read_view = |_| tokio::task::block_in_place(|| source.read_view(at, VIEW_READ_BYTES));
        let in_view = source.view_at(at).and_then(read_view);
        let is_in_view = in_view.is_some();
        let is_unread = self.inner.lock().delivery.is_unread(at);
        let read = match in_view.or(recent.map(Ok)) {
            Some(read) => read,
            None if is_unread => reader.read(at).await,
            None => reader.read_again(at),
        };
        match read {
            // Another consumer is active by now.
            _ if self.inner.lock().source != source => {}
            Ok(Read::Entries(entries)) if is_in_view => {
                self.inner.lock().keep(partition, at, entries);
            }
            // Retention has just handed it to the view.
            Ok(Read::Trimmed(_)) if !is_in_view && source.view_at(at).is_some() => {}
            Ok(Read::Entries(entries)) => {
                let (entries, open) = partition.committed_until_open(entries)?;
                if entries.is_empty() {
                    // A Kafka transaction ends with a marker in the stream.
                    let Some(id) = open else { return Ok(Step::Follow(due)) };
                    return Ok(Step::WaitFor(self.transactions.clone(), id, due));
                }
                // A subscription that reads on meets an open transaction's message itself. One that has jumped may be behind it.
                let has_jumped = is_unread && self.inner.lock().unsent.read_until != Some(at);
                if has_jumped && partition.known_stable_end()? < at {
                    return Ok(Step::Follow(Some(BEHIND_OPEN_DELAY)));
                }
                let mut inner = self.inner.lock();
                let until = entries.last().map(|last| last.range().end);
                if is_unread {
                    inner.unsent.read_until = until;
                }
                inner.keep(partition, at, entries);
                if until == Some(end) {
                    return Ok(Step::Send);
                }
            }
            // The next step finishes what is gone.
            Ok(Read::Trimmed(start)) => {
                self.inner.lock().delivery.pass(OffsetRange::new(at, start))
            }
            Ok(Read::End(end)) => {
                if is_unread {
                    self.inner.lock().unsent.drop_entries();
                }
                if self.stream.lifecycle() != Lifecycle::Active
                    && end >= self.stream.committed_end()
                {
                    if self.with_cursor(Cursor::mark) >= end {
                        self.inner.lock().tell_end();
                    }
                    return Ok(Step::Wait(due));
                }
                return Ok(Step::Follow(due));
            }
            Err(error) => return self.wait_or_skip(partition, at, error, due).await,
        }
        Ok(Step::Again)
    }

    /// The read at `at` has failed. Damaged records may yet be restored, and a cumulative acknowledgement behind them would lose
    /// them. So they are skipped only on request.
    async fn wait_or_skip(
        &self,
        partition: &Partition,
        at: Offset,
        error: ReadError,
        due: Option<Duration>,
    ) -> Result<Step, Refused> {
        let Some(behind) = error.behind() else { return Err(error.into()) };
        let configuration =
            tokio::task::block_in_place(|| partition.context.configurations.of_cluster())?;
        if !configuration.get::<bool>(SKIPS_DAMAGE) {
            let (topic, name, next) = (&partition.name, &self.name, behind.0);
            tracing::warn!(%topic, name, %error, "a subscription waits at damaged records; restore them, or reset it to offset {next}");
            return Ok(Step::Wait(due.into_iter().chain([DAMAGE_DELAY]).min()));
        }
        tracing::warn!(topic = %self.stream.id(), %error, "a lost message is skipped");
        let lost = OffsetRange::new(at, behind);
        self.inner.lock().delivery.pass(lost);
        self.finish(&[lost]).await?;
        Ok(Step::Again)
    }
}
