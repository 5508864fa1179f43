//! Puts the changes of all nodes into one order, and keeps the index current. What a change does is decided elsewhere.
//!
//! 1. Read the head, bring the index up to it, and decide.
//! 2. *Open* the change in the head, if the head is unchanged. Then nothing has changed since step 1.
//! 3. Write definitions and the subject's record, guarded by the head. That one record is the commit point.
//! 4. *Close* the change in the head.
//!
//! A node that finds a change open for long writes the head again, which fences step 3, and closes it. Readers never wait:
//! they read the subject of an open change each time.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thetis_meta::{Condition, Guard, MetaError, Write, batches};
use thetis_types::{set_of, thread, turn};

use super::index::{By, Size};
use super::limits::{CHANGE_WAIT_MAX, STORED_BYTES_MAX, SUBJECT_BYTES_MAX};
use super::records::{HEAD, Head, Record, SUBJECTS};
use super::{Error, Registry, Subject};
use crate::Digest;

/// Changes that the head names. A node that has missed more reads all subjects.
const CHANGED_MAX: usize = 64;

/// The first pause while another node's change is open. Each further one is twice as long.
const PAUSE_MIN: Duration = Duration::from_millis(2);

/// After a pause of this length, the other node is taken for dead.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The new state of one subject.
pub(super) struct Change {
    pub(super) record: Record,
    /// The encoded definition of a new version.
    pub(super) definition: Option<Vec<u8>>,
}

impl From<Record> for Change {
    fn from(record: Record) -> Change {
        Change { record, definition: None }
    }
}

/// The response to a request, and what has to be committed before it is sent.
pub(super) type Decision<T> = Result<(T, Option<Change>), Error>;

impl Registry {
    /// Brings the index up to date. Returns the head, and the condition that it is unchanged.
    pub(super) fn refresh(&self) -> Result<(Head, Condition), Error> {
        let began = self.clock.monotonic();
        let (head, unchanged) = match self.store().get(&HEAD.key())? {
            Some(stored) => (HEAD.decode(&stored.value)?, Condition::Version(stored.version)),
            None => (Head::default(), Condition::Absent),
        };
        if self.index.read().complete < Some(head.sequence) {
            self.catch_up(&head)?;
        }
        let mut index = self.index.write();
        index.confirmed = index.confirmed.max(Some(began));
        Ok((head, unchanged))
    }

    fn catch_up(&self, head: &Head) -> Result<(), MetaError> {
        let _refreshing = self.refreshing.lock();
        let complete = self.index.read().complete;
        let missed = complete.and_then(|it| usize::try_from(head.sequence.saturating_sub(it)).ok());
        match missed.and_then(|count| head.changed.get(..count)) {
            Some([]) => {}
            Some(subjects) => self.read_subjects(subjects)?,
            None => self.read_all()?,
        }
        let closed = head.sequence.saturating_sub(u64::from(head.open.is_some()));
        self.index.write().complete = complete.max(Some(closed));
        Ok(())
    }

    fn read_subjects(&self, changed: &[Subject]) -> Result<(), MetaError> {
        let subjects = set_of(changed.iter().flat_map(|it| [it.whole_context(), it.clone()]));
        let keys = Vec::from_iter(subjects.iter().map(Record::key));
        let mut records = Vec::new();
        for ((subject, key), stored) in subjects.iter().zip(&keys).zip(self.store().get_all(&keys)?)
        {
            records.push(match stored {
                Some(stored) => SUBJECTS.decode_at(key, &stored.value)?,
                None => Record::empty(subject),
            });
        }
        self.learn(records);
        Ok(())
    }

    fn read_all(&self) -> Result<(), MetaError> {
        let mut unseen = self.index.read().records.clone();
        let mut changed = Vec::new();
        for row in SUBJECTS.scan(self.store(), SUBJECTS.key()) {
            let record = row?.record;
            if unseen.remove(&record.subject).is_none_or(|known| *known != record) {
                changed.push(record);
            }
        }
        changed.extend(unseen.keys().map(Record::empty));
        self.learn(changed);
        Ok(())
    }

    /// All at once. Some of them may be newer than the head that named them.
    fn learn(&self, records: Vec<Record>) {
        let mut index = self.index.write();
        for record in records {
            if index.put(record) {
                self.generation.fetch_add(1, Ordering::Release);
            }
        }
    }

    /// Commits what `decide` makes of the index. It is called again whenever another change may have come first.
    pub(super) fn change<T>(&self, mut decide: impl FnMut() -> Decision<T>) -> Result<T, Error> {
        // Most requests change nothing. The others do their long work here, where they hold up nobody.
        if let (response, None) = decide()? {
            return Ok(response);
        }
        turn::end_if(|| true);
        let deadline = self.clock.monotonic() + CHANGE_WAIT_MAX;
        let _changing = self.changing.lock();
        let (mut awaited, mut pause) = (Condition::Absent, PAUSE_MIN);
        while self.clock.monotonic() < deadline {
            let (head, unchanged) = self.refresh()?;
            if head.open.is_none() {
                let (response, change) = decide()?;
                let Some(change) = change else { return Ok(response) };
                if self.commit(head, unchanged, &change)? {
                    return Ok(response);
                }
            } else if unchanged == awaited && pause >= PAUSE_MAX {
                self.take_over(&head, unchanged)?;
            } else {
                pause = if unchanged == awaited { 2 * pause } else { PAUSE_MIN };
                awaited = unchanged;
                thread::sleep(pause);
            }
        }
        Err(Error::Busy)
    }

    /// Returns false if the change has not happened, and never will.
    fn commit(&self, mut head: Head, unchanged: Condition, change: &Change) -> Result<bool, Error> {
        let Change { record, definition } = change;
        let is_new = |it: &&Vec<u8>| !self.index.read().has_definition(Digest::of(it));
        let added = definition.as_ref().filter(is_new);
        self.check_room(record, added.map_or(0, Vec::len))?;
        let (context, unused) = self.retired_by(record);

        head.sequence += 1;
        head.changed.insert(0, record.subject.clone());
        head.changed.truncate(CHANGED_MAX);
        head.open = Some(unused.iter().copied().chain(added.map(|it| Digest::of(it))).collect());
        let Some(guard) = self.open(&head, unchanged)? else { return Ok(false) };

        let definitions = self.definitions();
        let mut writes = Vec::from_iter(added.map(|it| definitions.put(it)));
        writes.extend(context.as_ref().map(Record::write));
        let commit_point = writes.len();
        writes.push(record.write());
        writes.extend(unused.into_iter().map(|digest| definitions.delete(digest)));
        let mut batches = closing(&head, &guard, writes).into_iter();
        match self.store().batch(batches.next().unwrap_or_default()) {
            Ok(outcomes) => {
                // The outcome is certain. The next request makes up for what fails from here on.
                let _ = batches.try_for_each(|batch| self.store().batch(batch).map(drop));
                let _ = self.refresh();
                Ok(outcomes.get(commit_point).is_some_and(|it| it.done().is_some()))
            }
            Err(MetaError::Unknown { .. }) => {
                self.resolve(&head, &guard, record).ok_or(Error::Unknown)
            }
            Err(refused) => {
                // Only spares the next change its wait.
                let _ = self.take_over(&head, Condition::Version(guard.version));
                Err(refused.into())
            }
        }
    }

    /// Whether an unanswered change has happened; `None` if that cannot be told.
    fn resolve(&self, head: &Head, guard: &Guard, record: &Record) -> Option<bool> {
        self.take_over(head, Condition::Version(guard.version)).ok()?;
        let (_, unchanged) = self.refresh().ok()?;
        if *self.index.read().record(&record.subject) == *record {
            return Some(true);
        }
        let is_fenced = unchanged != Condition::Version(guard.version);
        // A later change may have replaced the record.
        let is_last = self.refresh().ok()?.0.sequence == head.sequence;
        (is_fenced && is_last).then_some(false)
    }

    /// Writes an open head. Returns the guard for the writes of its change, unless another node came first.
    fn open(&self, head: &Head, unchanged: Condition) -> Result<Option<Guard>, MetaError> {
        let token = self.entropy.next_u64().max(1);
        let version = match self.store().write(head.write().only_if(unchanged).with_token(token)) {
            // If the write arrives later, it leaves an open change that some node takes over.
            Err(MetaError::Unknown { .. }) => {
                self.store().get(&HEAD.key())?.filter(|it| it.token == token).map(|it| it.version)
            }
            outcome => outcome?.done(),
        };
        Ok(version.map(|version| Guard { key: HEAD.key(), version }))
    }

    /// Tries to close an open change wherever it stands, and deletes the definitions that it leaves unused.
    fn take_over(&self, head: &Head, unchanged: Condition) -> Result<(), Error> {
        let Some(guard) = self.open(head, unchanged)? else { return Ok(()) };
        self.refresh()?;
        let unused =
            head.open.iter().flatten().filter(|it| !self.index.read().has_definition(**it));
        let writes = unused.map(|digest| self.definitions().delete(*digest)).collect();
        let mut batches = closing(head, &guard, writes).into_iter();
        match batches.try_for_each(|batch| self.store().batch(batch).map(drop)) {
            Ok(()) | Err(MetaError::Unknown { .. }) => Ok(()),
            Err(refused) => Err(refused.into()),
        }
    }

    /// For the versions that `new` no longer has: the context's record if it must note their ids, and the definitions
    /// that no other version has.
    fn retired_by(&self, new: &Record) -> (Option<Record>, BTreeSet<Digest>) {
        let index = self.index.read();
        let old = index.record(&new.subject);
        let stays =
            |it: &super::Version| it.subject != new.subject || new.numbered(it.number).is_some();
        let gone = old.versions.iter().filter(|it| !stays(it));
        let retired_id = gone.clone().map(|it| it.id).max().unwrap_or(0);
        let mut unused = set_of(gone.map(|it| it.definition));
        unused.retain(|digest| !index.find(By::Definition(*digest)).any(stays));
        let context = index.record(&new.subject.whole_context());
        let noted = || Record { retired_id, ..Record::clone(&context) };
        ((retired_id > context.retired_id).then(noted), unused)
    }

    fn check_room(&self, new: &Record, definition_bytes: usize) -> Result<(), Error> {
        let index = self.index.read();
        let old = index.record(&new.subject);
        // A full registry must be able to leave a mode that forbids deletions.
        let sets_only_mode = !old.is_empty() && old.mode != new.mode;
        let (before, after) = (Size::of(&old), Size::of(new));
        let more = (after.stored_bytes + definition_bytes).saturating_sub(before.stored_bytes);
        let why = if more == 0 || sets_only_mode {
            return Ok(());
        } else if after.stored_bytes > SUBJECT_BYTES_MAX {
            format!(
                "the list of versions of '{}' is at its limit of {SUBJECT_BYTES_MAX} bytes",
                new.subject
            )
        } else if index.stored_bytes + more > STORED_BYTES_MAX {
            format!("the schema registry is at its limit of {STORED_BYTES_MAX} bytes")
        } else if index
            .charge
            .check_more(after.memory_bytes.saturating_sub(before.memory_bytes))
            .is_err()
        {
            "the node's memory (node.memory) has no room for more topics and schemas".to_owned()
        } else {
            return Ok(());
        };
        Err(Error::TooLarge(format!("{why}; delete unused versions permanently")))
    }
}

/// The writes of an open change, and then the one that closes it.
fn closing(head: &Head, guard: &Guard, writes: Vec<Write>) -> Vec<Vec<Write>> {
    let close =
        Head { open: None, ..head.clone() }.write().only_if(Condition::Version(guard.version));
    let guarded = writes.into_iter().map(|write| write.guarded_by(guard.clone()));
    batches(guarded.chain([close]).collect())
}
