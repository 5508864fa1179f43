//! Transactions: one record in metadata decides each of them (docs/formats/pulsar.md).
//!
//! Messages and pending acknowledgements carry the id of their transaction, and their reader looks up its state. So
//! partitions need no markers and no recovery, and any node can coordinate any transaction. A commit deletes the record:
//! an id without one counts as committed. The record of an aborted transaction stays while anything carries its id.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use thetis_catalog::{Catalog, Partition, split_partition_name};
use thetis_isolation::Committed;
pub(crate) use thetis_isolation::State;
pub(crate) use thetis_isolation::pulsar::{Part, Transaction, TransactionId};
use thetis_isolation::pulsar::{abort, key};
use thetis_meta::{
    Condition, Key, MetaStore, Table, UPDATE_ATTEMPTS_MAX, Write, contended, keyspace, write_all,
};
use thetis_types::retry::DoublingBackoff;
use thetis_types::{Offset, StreamId, planted};
use tokio::sync::Notify;
use tokio::task::block_in_place;

use crate::append::UPLOAD_WAIT_MAX;
use crate::blocking_table::BlockingTable;
use crate::bounds;
use crate::error::Refused;
use crate::names::TopicName;
use crate::runtime;
use crate::wire::ServerError;

const TRANSACTIONS: Table<Transaction, Refused> = Table::json(&keyspace::PULSAR_TRANSACTIONS);
const PENDING_ACKS: Table<PendingAcks, Refused> = Table::json(&keyspace::PULSAR_ACKS);

/// How long a transaction may stay open if its client names no time-out, and at most.
const TIMEOUT_MS: u64 = 60_000;
const TIMEOUT_MS_MAX: u64 = 86_400_000;

/// Open transactions that one user has begun on one node.
const OPEN_MAX: usize = 100_000;

/// Partitions and subscriptions in one transaction.
pub(crate) const PARTS_MAX: usize = 10_000;

/// How long after an abort messages may still reach a stream, because they were accepted just before it.
const LATE_MS_MAX: i64 = 3_600_000;

/// The pauses between two looks at an open transaction. It may time out, or end on another node.
const LOOK_BACKOFF: DoublingBackoff = DoublingBackoff::from_millis(10, 500);
/// The pause between two checks whether a commit is backed up.
const BACKUP_PAUSE: Duration = Duration::from_millis(500);

/// Random bits in an id. The time is above them, so that the id of a committed transaction is not given out again.
const RANDOM_BITS: u32 = 20;

/// What a transaction has acknowledged in one subscription.
#[derive(PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct PendingAcks {
    pub(crate) id: TransactionId,
    /// Starts and counts.
    pub(crate) ranges: Vec<(u64, u64)>,
}

/// Whether the client may be told that its transaction has ended.
#[derive(Debug)]
pub(crate) enum Ended {
    Safely,
    /// After [`Transactions::backed_up`]: a recovery from the bucket would still abort it.
    AwaitsBackup,
}

/// The transactions of all nodes. Every function blocks.
pub(crate) struct Transactions {
    catalog: Arc<Catalog>,
    pub(crate) committed: Arc<Committed>,
    /// By user, the deadlines and ids of those that began here and are not known to have ended.
    begun: Mutex<HashMap<String, BTreeSet<(i64, TransactionId)>>>,
    /// Told when one ends on this node.
    ends: Notify,
    /// For compacted streams, the offset below which no reader can have an aborted message any more.
    pub(crate) compacted_until: Mutex<HashMap<StreamId, u64>>,
    /// The first stream and the age in milliseconds of each that was open at the last sweep.
    pub(crate) swept: Mutex<Vec<(u64, i64)>>,
}

/// When the transaction of this id began, in milliseconds since 1970.
pub(crate) fn started_ms(id: TransactionId) -> i64 {
    (id >> RANDOM_BITS).cast_signed()
}

/// The pending acknowledgements of a subscription are below this key, by transaction.
pub(crate) fn acks_key(stream: u64, subscription: &str) -> Key {
    PENDING_ACKS.key().number(stream).text(subscription)
}

/// The records of [`PendingAcks`].
pub(crate) fn acks_in(meta: &dyn MetaStore) -> BlockingTable<'_, PendingAcks> {
    BlockingTable(meta, PENDING_ACKS)
}

fn owned<'a>(
    record: &'a mut Option<Transaction>,
    owner: &str,
) -> Result<&'a mut Transaction, Refused> {
    let unknown = || Refused::new(ServerError::TransactionNotFound, "there is no such transaction");
    record.as_mut().filter(|it| it.owner == owner).ok_or_else(unknown)
}

fn check_open(transaction: &Transaction, now_ms: i64) -> Result<(), Refused> {
    match transaction.aborted_ms.is_none() && now_ms < transaction.deadline_ms {
        true => Ok(()),
        false => Err(Refused::new(
            ServerError::InvalidTxnStatus,
            "the transaction was aborted or has timed out",
        )),
    }
}

impl Transactions {
    pub(crate) fn new(catalog: Arc<Catalog>, committed: Arc<Committed>) -> Transactions {
        Transactions {
            catalog,
            committed,
            begun: Mutex::default(),
            ends: Notify::new(),
            compacted_until: Mutex::default(),
            swept: Mutex::default(),
        }
    }

    fn records(&self) -> BlockingTable<'_, Transaction> {
        BlockingTable(&*self.catalog.environment().meta, TRANSACTIONS)
    }

    fn now_ms(&self) -> i64 {
        self.catalog.environment().clock.wall_ms()
    }

    pub(crate) fn begin(
        &self,
        owner: &str,
        timeout_ms: Option<u64>,
    ) -> Result<TransactionId, Refused> {
        let timeout_ms = timeout_ms.filter(|ms| *ms > 0).unwrap_or(TIMEOUT_MS).min(TIMEOUT_MS_MAX);
        self.check_room(owner)?;
        for _ in 0..UPDATE_ATTEMPTS_MAX {
            let now_ms = self.now_ms();
            let random = self.catalog.environment().entropy.next_u64() >> (u64::BITS - RANDOM_BITS);
            let id = (now_ms.cast_unsigned() << RANDOM_BITS) | random;
            let deadline_ms = now_ms + timeout_ms.cast_signed();
            let new = || Transaction {
                id,
                owner: owner.to_owned(),
                deadline_ms,
                aborted_ms: None,
                parts: Vec::new(),
            };
            let is_new = self.records().change(&key(id), |record| {
                let is_new = record.is_none();
                record.get_or_insert_with(new);
                Ok(is_new)
            })?;
            if is_new {
                self.begun.lock().entry(owner.to_owned()).or_default().insert((deadline_ms, id));
                return Ok(id);
            }
        }
        Err(contended(&TRANSACTIONS.key()).into())
    }

    /// Refuses another transaction of a user who has too many open ones.
    fn check_room(&self, owner: &str) -> Result<(), Refused> {
        let (now_ms, mut begun) = (self.now_ms(), self.begun.lock());
        let Some(open) = begun.get_mut(owner) else { return Ok(()) };
        open.extract_if(..(now_ms, 0), |_| true).for_each(drop);
        let Some(&first) = open.first().filter(|_| open.len() >= OPEN_MAX) else { return Ok(()) };
        drop(begun);
        // It may have ended on another node.
        if self.state(first.1)? == State::Open {
            return bounds::at_most("open transactions of a user", OPEN_MAX + 1, OPEN_MAX);
        }
        self.note_end(owner, first);
        Ok(())
    }

    fn note_end(&self, owner: &str, ended: (i64, TransactionId)) {
        if let Some(open) = self.begun.lock().get_mut(owner) {
            open.remove(&ended);
        }
    }

    /// Adds a part to an open transaction. Nothing may carry the id before that.
    pub(crate) fn join(&self, id: TransactionId, owner: &str, part: &Part) -> Result<(), Refused> {
        let written =
            self.catalog.stream(StreamId(part.stream)).filter(|_| part.subscription.is_none());
        let start = written.map(|stream| stream.committed_end().0);
        self.records().change(&key(id), |record| {
            let transaction = owned(record, owner)?;
            check_open(transaction, self.now_ms())?;
            let is_same =
                |it: &&mut Part| it.stream == part.stream && it.subscription == part.subscription;
            match transaction.parts.iter_mut().find(is_same) {
                Some(known) => known.start = known.start.or(start),
                None => transaction.parts.push(Part { start, ..part.clone() }),
            }
            let what = "partitions and subscriptions in a transaction";
            bounds::at_most(what, transaction.parts.len(), PARTS_MAX)
        })?;
        if let Some(start) = start {
            block_in_place(|| {
                self.committed.pulsar().joined(StreamId(part.stream), id, Offset(start))
            });
        }
        Ok(())
    }

    pub(crate) fn end(
        &self,
        id: TransactionId,
        owner: &str,
        aborts: bool,
    ) -> Result<Ended, Refused> {
        let was_behind = self.is_backup_behind();
        let (deadline_ms, needs_backup) = self.records().change(&key(id), |record| {
            let transaction = owned(record, owner)?;
            let deadline_ms = transaction.deadline_ms;
            let needs_backup = !aborts && transaction.parts.iter().any(|it| self.is_in_objects(it));
            if needs_backup {
                self.back_up_acks(transaction)?;
            }
            if aborts && !planted("pulsar transactions: an abort is forgotten") {
                abort(record, self.now_ms());
            } else {
                check_open(transaction, self.now_ms())?;
                *record = None;
            }
            Ok((deadline_ms, needs_backup))
        })?;
        self.note_end(owner, (deadline_ms, id));
        self.ends.notify_waiters();
        let waits = needs_backup && (was_behind || self.is_backup_behind());
        Ok(if waits { Ended::AwaitsBackup } else { Ended::Safely })
    }

    /// Whether the topic of `part` acknowledges only what the bucket has.
    fn is_in_objects(&self, part: &Part) -> bool {
        let Some(name) = TopicName::parse(&part.topic).map(|it| it.stored()) else { return false };
        let whole = || self.catalog.get(split_partition_name(&name)?.0);
        let profile = self.catalog.get(&name).or_else(whole).map(|topic| topic.config().profile);
        profile.unwrap_or(self.catalog.defaults().typed().profile).awaits_objects()
    }

    /// A write waits for its backup only briefly, and not at all while this holds.
    fn is_backup_behind(&self) -> bool {
        self.catalog.environment().meta.backup_failure().is_some()
    }

    /// Has this node back up the acknowledgements no later than the commit. The nodes that wrote them may be slower.
    fn back_up_acks(&self, transaction: &Transaction) -> Result<(), Refused> {
        let key =
            |it: &Part| Some(acks_key(it.stream, it.subscription.as_ref()?).number(transaction.id));
        // These writes change nothing, but each key that is written is backed up.
        let touch = |key| Write::delete(key).only_if(Condition::Absent);
        let writes = transaction.parts.iter().filter_map(key).map(touch).collect();
        Ok(block_in_place(|| write_all(&*self.catalog.environment().meta, writes))?)
    }

    /// Waits until the bucket knows that a transaction has committed.
    pub(crate) async fn backed_up(&self, id: TransactionId) -> Result<(), Refused> {
        let wait = async {
            // Repeating the commit's write waits for its backup.
            while self.is_backup_behind()
                || self.records().delete(key(id)).is_err()
                || self.is_backup_behind()
            {
                runtime::sleep(BACKUP_PAUSE).await;
            }
        };
        let late = "the transaction is committed, but the object store does not have that yet";
        let waited = runtime::timeout(UPLOAD_WAIT_MAX, wait).await;
        waited.map_err(|_| Refused::new(ServerError::PersistenceError, late))
    }

    /// The record of a transaction. Aborts one that has timed out.
    pub(crate) fn get(&self, id: TransactionId) -> Result<Option<Transaction>, Refused> {
        Ok(block_in_place(|| self.committed.pulsar().get(id))?)
    }

    /// All that are open.
    pub(crate) fn open(&self) -> Result<Vec<Transaction>, Refused> {
        let (now_ms, mut open) = (self.now_ms(), Vec::new());
        self.records().each(TRANSACTIONS.key(), |_, seen: Transaction| {
            open.extend(check_open(&seen, now_ms).is_ok().then_some(seen));
            Ok(())
        })?;
        Ok(open)
    }

    /// The state of a transaction whose id a message or an acknowledgement carries.
    pub(crate) fn state(&self, id: TransactionId) -> Result<State, Refused> {
        Ok(block_in_place(|| self.committed.pulsar().state(id))?)
    }

    /// Waits until a transaction has ended. Cancel safe.
    pub(crate) async fn ended(&self, id: TransactionId) -> State {
        let mut backoff = LOOK_BACKOFF;
        loop {
            let any_ends = self.ends.notified();
            if let Ok(state @ (State::Committed | State::Aborted)) = self.state(id) {
                return state;
            }
            let _ = runtime::timeout(backoff.next_pause(), any_ends).await;
        }
    }

    /// Takes deleted streams out of all transactions. An aborted one without other parts goes: nothing carries its id.
    pub(crate) fn forget_streams(&self, streams: &BTreeSet<StreamId>) -> Result<(), Refused> {
        let is_gone = |part: &Part| streams.contains(&StreamId(part.stream));
        self.records().each(TRANSACTIONS.key(), |key, seen: Transaction| {
            if !seen.parts.iter().any(is_gone) {
                return Ok(());
            }
            self.records().change(key, |record: &mut Option<Transaction>| {
                if let Some(transaction) = record {
                    transaction.parts.retain(|part| !is_gone(part));
                }
                record.take_if(|it| it.aborted_ms.is_some() && it.parts.is_empty());
                Ok(())
            })
        })
    }

    /// Aborts transactions that have timed out, and forgets aborted ones whose id nothing carries any more.
    pub(crate) fn sweep(
        &self,
        place_of: impl Fn(&Part) -> Result<Option<Partition>, Refused>,
    ) -> Result<(), Refused> {
        let now_ms = self.now_ms();
        let expiry_ms = self.catalog.environment().clock.expiry_ms();
        self.begun.lock().retain(|_, open| open.last().is_some_and(|(ms, _)| *ms > now_ms));
        let mut open = Vec::new();
        self.records().each(TRANSACTIONS.key(), |key, seen: Transaction| {
            match seen.aborted_ms {
                None if seen.deadline_ms <= now_ms => return self.get(seen.id).map(drop),
                Some(aborted_ms) if expiry_ms - aborted_ms > LATE_MS_MAX => {}
                Some(_) => return Ok(()),
                None => {
                    open.extend(
                        seen.parts.first().map(|it| (it.stream, now_ms - started_ms(seen.id))),
                    );
                    return Ok(());
                }
            }
            let mut parts = Vec::new();
            for part in &seen.parts {
                let place = match place_of(part)?.filter(|it| it.id().0 == part.stream) {
                    None => self.kept_place(part)?,
                    place => place,
                };
                parts.extend(self.left_of(seen.id, part, place)?);
            }
            if parts == seen.parts {
                return Ok(());
            }
            self.records().change(key, |record| {
                // Otherwise another node has removed its parts meanwhile, and the next round tries again.
                if record.as_ref() == Some(&seen) {
                    *record = (!parts.is_empty())
                        .then(|| Transaction { parts: parts.clone(), ..seen.clone() });
                }
                Ok(())
            })
        })?;
        *self.swept.lock() = open;
        Ok(())
    }

    /// The partition, if its topic is deleted and can be restored. Its aborted messages would come back with it.
    fn kept_place(&self, part: &Part) -> Result<Option<Partition>, Refused> {
        self.catalog.refresh_kept()?;
        Ok(if self.catalog.is_kept(part.stream) {
            self.catalog.kept_partition(part.stream)?
        } else {
            None
        })
    }

    /// What has to be remembered of a part of an aborted transaction.
    fn left_of(
        &self,
        id: TransactionId,
        part: &Part,
        place: Option<Partition>,
    ) -> Result<Option<Part>, Refused> {
        Ok(match (place, &part.subscription) {
            (Some(Partition::Elsewhere(_)), _) => Some(part.clone()),
            (_, Some(subscription)) => {
                let key = acks_key(part.stream, subscription).number(id);
                acks_in(&*self.catalog.environment().meta).delete(key)?;
                None
            }
            (None, None) => None,
            (Some(Partition::Here(stream)), None) => {
                // A later leader may have messages of the transaction behind the end that this node knows.
                if part.end.is_none() && self.catalog.partition(&stream).confirm().is_err() {
                    return Ok(Some(part.clone()));
                }
                let end = part.end.unwrap_or(stream.committed_end().0);
                let compacted = self.compacted_until.lock().get(&stream.id()).copied();
                let start = stream.with_hidden().trim_offset().0.max(compacted.unwrap_or(0));
                (start < end).then(|| Part { end: Some(end), ..part.clone() })
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use thetis_catalog::{Defaults, Format, TopicSpec};
    use thetis_meta::MemoryStore;
    use thetis_stream::{Append, Limits, Store};
    use thetis_types::Entry;
    use thetis_types::clock::{ManualClock, SeededEntropy};
    use thetis_wal::memory::MemoryWal;

    use super::*;

    fn part(stream: u64, end: Option<u64>) -> Part {
        Part { topic: "orders".into(), stream, subscription: None, start: None, end }
    }

    #[test]
    fn the_records_are_the_golden_ones() {
        let (owner, parts) = ("User:alice".into(), vec![part(3, Some(40))]);
        let transaction =
            Transaction { id: 7, owner, deadline_ms: 2_000, aborted_ms: Some(1_000), parts };
        let golden: &[u8] = include_bytes!("../golden/transaction-v1.bin");
        assert_eq!(TRANSACTIONS.encode(&transaction), golden);
        let acks = PendingAcks { id: 7, ranges: vec![(10, 5)] };
        let golden: &[u8] = include_bytes!("../golden/pending-acks-v1.bin");
        assert_eq!(PENDING_ACKS.encode(&acks), golden);
    }

    #[test]
    fn an_abort_is_remembered_until_its_messages_are_trimmed() {
        let (clock, entropy) = (Arc::new(ManualClock::default()), Arc::new(SeededEntropy::new(1)));
        let (wal, meta) =
            (Arc::new(MemoryWal::default()), Arc::new(MemoryStore::new(clock.clone())));
        let store = Store::open(wal, meta, clock.clone(), entropy, Limits::default()).unwrap().0;
        let catalog = Catalog::open(Arc::new(store), Defaults::default()).unwrap();
        let spec = TopicSpec {
            name: "orders".into(),
            partitions: 1,
            format: Format::Pulsar,
            configs: [].into(),
        };
        let stream = catalog.create(spec).unwrap().partition(0).unwrap().clone();
        let committed =
            Committed::without_broker(catalog.environment().meta.clone(), clock.clone());
        let transactions = Transactions::new(Arc::new(catalog), Arc::new(committed));
        let id = transactions.begin("alice", None).unwrap();
        transactions.join(id, "alice", &part(stream.id().0, None)).unwrap();
        let append =
            || drop(stream.append(&Append::of(Entry::of_record("x".into(), 0))).unwrap().wait());
        let is_aborted_a_day_later = || {
            clock.advance(Duration::from_secs(86_400));
            transactions.sweep(|_| Ok(Some(Partition::Here(stream.clone())))).unwrap();
            transactions.get(id).unwrap().map(|it| it.aborted_ms.is_some())
        };
        for _ in 0..3 {
            append();
            assert_eq!(is_aborted_a_day_later(), Some(true));
        }
        assert!(transactions.end(id, "alice", false).is_err());
        stream.trim(Offset(2)).unwrap();
        assert_eq!(is_aborted_a_day_later(), None);
    }
}
