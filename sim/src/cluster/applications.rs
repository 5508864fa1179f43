//! The clients of brokers, and the checks of what they see: transactional producers with a consumer of committed records,
//! groups that commit offsets, and a subscription. They outlive all nodes, and go to any node that believes it serves
//! what they need.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_kafka::records::BatchBuilder;
use thetis_kafka::transaction::{Request, Response};
use thetis_kafka::wire::ErrorCode;
use thetis_types::thread::{self, JoinHandle};
use thetis_types::{Offset, OffsetRange, schedule};

use super::broker::{Broker, Brokers, CLIENT, Deadline, TRANSACTIONS_TOPIC};
use super::clients;
use crate::chance::{Tally, below, once_in, one_of};
use crate::kafka::ledger::Ledger;
use crate::kafka::writer::{Connection, OFFSETS_TOPIC, Step, TOPIC, Writer};

/// The group that commits outside of transactions.
pub(super) const GROUP: &str = "readers";
const PRODUCERS: [i64; 2] = [0, 1];
const PARTITIONS: [usize; 2] = [0, 1];
const BACKOFF: Duration = Duration::from_millis(100);
/// How long a client may retry once enough nodes work.
const RETRY_MAX: Duration = Duration::from_secs(60);

/// Its locks are not the simulation's: nobody else runs while one is held.
pub(super) struct Applications {
    pub(super) brokers: Arc<Brokers>,
    ledger: Ledger,
    /// The records for which the subscription has given a receipt.
    receipts: Mutex<BTreeSet<Offset>>,
    /// Since when no fault is left.
    healed_at: Mutex<Option<Duration>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

/// Tries again and again until `attempt` gives something.
pub(super) fn retry<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let until = schedule::elapsed() + RETRY_MAX;
    loop {
        if let Some(result) = attempt() {
            return result;
        }
        assert!(schedule::elapsed() < until, "a client cannot {what}");
        thread::sleep(BACKOFF);
    }
}

impl Applications {
    pub(super) fn new(brokers: Arc<Brokers>, compacts: bool) -> Applications {
        Applications {
            brokers,
            ledger: if compacts { Ledger::with_compaction(true) } else { Ledger::default() },
            receipts: Mutex::default(),
            healed_at: Mutex::default(),
            threads: Mutex::default(),
        }
    }

    /// Starts clients that work at random until the history ends.
    pub(super) fn start(self: &Arc<Self>) {
        for id in PRODUCERS {
            let mut writer = Writer::new(id);
            let mut offset = 0;
            self.repeat(Duration::from_millis(200), move |applications, is_ending| {
                offset += 1;
                if !is_ending {
                    writer.plan(once_in(2).then_some(offset));
                }
                writer.step(applications, &applications.ledger);
                writer.is_idle()
            });
        }
        self.repeat(Duration::from_secs(4), |applications, _| {
            let _ = applications.consume(one_of(&PARTITIONS));
            true
        });
        let mut offset = 0;
        self.repeat(Duration::from_secs(1), move |applications, _| {
            offset += 1;
            let _ = applications.commit(offset);
            true
        });
        self.repeat(Duration::from_secs(1), |applications, _| {
            let group =
                if once_in(2) { GROUP.to_owned() } else { Writer::group(one_of(&PRODUCERS)) };
            let _ = applications.check_offset(None, group);
            let _ = applications.check_cursor(None);
            true
        });
        let mut count = 0;
        self.repeat(Duration::from_millis(500), move |applications, _| {
            // The second of each pair first, so that the cursor has ranges above its mark.
            count += u64::from(applications.acknowledge(Offset(count ^ 1)).is_some());
            true
        });
    }

    /// Calls `step` with pauses below `pause_max`. It is told whether the history ends, and says whether it may stop.
    fn repeat(
        self: &Arc<Self>,
        pause_max: Duration,
        mut step: impl FnMut(&Applications, bool) -> bool + Send + 'static,
    ) {
        let applications = self.clone();
        let client = thread::spawn(move || {
            loop {
                let healed_at = *applications.healed_at.lock();
                let may_stop = step(&applications, healed_at.is_some());
                match healed_at {
                    Some(_) if may_stop => return,
                    Some(at) => {
                        assert!(schedule::elapsed() < at + RETRY_MAX, "a transaction does not end")
                    }
                    None => {}
                }
                thread::sleep(pause_max * u32::try_from(below(100)).expect("it is small") / 100);
            }
        });
        self.threads.lock().push(client);
    }

    /// Has a producer take these steps.
    pub(super) fn run(&self, writer: &mut Writer, steps: impl IntoIterator<Item = Step>) {
        writer.follow(steps);
        retry("go on with its transaction", || {
            writer.step(self, &self.ledger);
            writer.is_idle().then_some(())
        });
    }

    /// Calls `node`, or else any broker that believes it serves the partition.
    fn call<T: Send + 'static>(
        &self,
        node: Option<u32>,
        (topic, index): (&str, usize),
        handle: impl FnOnce(&Arc<Broker>, Deadline) -> Option<T> + Send + 'static,
    ) -> Option<T> {
        let broker = match node {
            Some(node) => self.brokers.get(node),
            None => self.brokers.serving(topic, index),
        };
        self.brokers.call(CLIENT, broker?, handle)?
    }

    /// Reads the committed records of a partition. Returns whether no transaction was open before that.
    fn consume(&self, index: usize) -> Option<bool> {
        let broker = self.brokers.serving(TOPIC, index)?;
        let partition = broker.partition(index)?;
        let is_stable = partition.stable_end().ok()? == partition.stream().committed_end();
        self.ledger.read(&partition, &broker.line, index, true)?;
        Some(is_stable)
    }

    /// Commits an offset of [`GROUP`].
    pub(super) fn commit(&self, offset: i64) -> Option<()> {
        self.ledger.offsets.send(GROUP, offset);
        self.call(None, (OFFSETS_TOPIC, 0), move |broker, deadline| {
            broker.commit(GROUP.to_owned(), offset, None, deadline)
        })?;
        self.ledger.offsets.acknowledge(GROUP, offset);
        self.tally().count("group: offset committed");
        Some(())
    }

    /// Fetches the offset of a group, which must not have gone back.
    pub(super) fn check_offset(&self, node: Option<u32>, group: String) -> Option<()> {
        self.ledger.offsets.check(&group.clone(), || {
            self.call(node, (OFFSETS_TOPIC, 0), |broker, deadline| {
                broker.fetch_offset(group, deadline)
            })
        })?;
        self.tally().count("group: offset fetched");
        Some(())
    }

    pub(super) fn acknowledge(&self, offset: Offset) -> Option<()> {
        self.call(None, (clients::TOPIC, 0), move |broker, _| broker.acknowledge(offset))?;
        self.receipts.lock().insert(offset);
        self.tally().count("subscription: acknowledged");
        Some(())
    }

    /// Looks at the subscription, which must deliver no record again that has a receipt.
    pub(super) fn check_cursor(&self, node: Option<u32>) -> Option<()> {
        let receipts = self.receipts.lock().clone();
        let cursor = self.call(node, (clients::TOPIC, 0), |broker, _| broker.cursor())?;
        let again = receipts.iter().find(|it| !cursor.is_finished(OffsetRange::at(**it, 1)));
        assert_eq!(again, None, "the subscription goes back to a record that has a receipt");
        Some(())
    }

    /// For a cluster that is whole: the clients end their transactions, and all that they were promised is there.
    pub(super) fn finish_and_check(&self) {
        *self.healed_at.lock() = Some(schedule::elapsed());
        let threads = std::mem::take(&mut *self.threads.lock());
        threads.into_iter().for_each(|it| it.join().expect("a panic ends the simulation"));
        for index in PARTITIONS {
            retry("read to the end", || self.consume(index).filter(|is_stable| *is_stable));
        }
        for group in PRODUCERS.map(Writer::group).into_iter().chain([GROUP.to_owned()]) {
            retry("fetch its offset", || self.check_offset(None, group.clone()));
        }
        retry("subscribe", || self.check_cursor(None));
        self.ledger.judge(false);
    }
}

impl Connection for Applications {
    /// So that partitions soon have too much to be loaded without their snapshots.
    const VALUE_BYTES: usize = 1_000;

    fn request(&self, request: Request) -> Option<Response> {
        self.call(None, (TRANSACTIONS_TOPIC, 0), |broker, deadline| broker.ask(request, deadline))
    }

    fn send_batch(
        &self,
        index: usize,
        batch: BatchBuilder,
        check: Request,
    ) -> Option<Result<Offset, ErrorCode>> {
        self.call(None, (TOPIC, index), move |broker, _| broker.produce(index, batch, &check))
    }

    fn send_offset(&self, group: String, offset: i64, check: Request) -> Option<ErrorCode> {
        self.call(None, (OFFSETS_TOPIC, 0), move |broker, deadline| {
            broker.commit(group, offset, Some(check), deadline)
        })
    }

    fn tally(&self) -> &Tally {
        &self.brokers.tally
    }
}
