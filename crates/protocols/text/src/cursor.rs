//! The cursors of a node by stream and name: their keys (docs/formats/positions.md), their limit, and which are loaded.
//! Each is a bookmark of `thetis_cursor`, which saves it.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use thetis_cursor::bookmark::{Bookmark, Bookmarks};
use thetis_meta::{Component, Key, MetaError, Table, keyspace};
use thetis_types::account::{Account, Charge, Purpose};
use thetis_types::{Offset, StreamId};

use crate::error::Error;

/// By stream and name.
pub(crate) const CURSOR: &Table<Offset> = &Table::binary(&keyspace::TEXT_CURSORS);

/// Cursors of one node, GET's own included: all are in memory.
pub(crate) const CURSORS_MAX: usize = 100_000;

/// Bytes of memory for a cursor with the longest name, or with its queue.
const CURSOR_BYTES: usize = 1_536;

/// Bytes of a cursor's name.
pub(crate) const CURSOR_NAME_BYTES_MAX: usize = 249;

/// The name of GET's own cursor. No client can say it.
pub(crate) const QUEUE: &str = "";

/// All cursors of a node. In a cluster it starts with none, and loads them with their streams: [`Cursors::load`].
#[derive(Default)]
pub(crate) struct Cursors {
    /// Where all are saved, on a node that runs alone.
    home: Option<Bookmarks>,
    /// In a cluster, where those of each loaded stream are: under the guard of its leader's term. Locked after `all`.
    homes: Mutex<HashMap<StreamId, Bookmarks>>,
    all: Mutex<All>,
    /// For `all`, and locked after it.
    charge: Mutex<Charge>,
}

type All = BTreeMap<(StreamId, String), Arc<Bookmark>>;

impl Cursors {
    /// Loads all; deletes those of streams that `exists` does not know.
    pub(crate) fn open(
        home: Bookmarks,
        exists: impl Fn(StreamId) -> bool,
    ) -> Result<Cursors, MetaError> {
        let mut all = read(&home, CURSOR.key())?;
        let orphans = all.extract_if(.., |(stream, _), _| !exists(*stream));
        home.delete_all(orphans.map(|(_, cursor)| cursor.key().clone()))?;
        Ok(Cursors { home: Some(home), all: Mutex::new(all), ..Cursors::default() })
    }

    /// Whether each stream needs a [`Cursors::load`].
    pub(crate) fn load_by_stream(&self) -> bool {
        self.home.is_none()
    }

    /// Counts them in `account`, and has none made for which that has no room.
    pub(crate) fn charge_to(&self, account: &Account) {
        *self.charge.lock() = account.count(Purpose::Subscriptions, 0);
        self.count(&self.all.lock());
    }

    fn count(&self, all: &All) {
        self.charge.lock().set(all.len() * CURSOR_BYTES);
    }

    /// Takes the cursors of a stream out.
    fn take(&self, stream: StreamId) -> All {
        let mut all = self.all.lock();
        let taken = take_all(&mut all, stream);
        self.count(&all);
        taken
    }

    /// Takes the cursors of a stream as metadata has them: another node may have moved them. Blocks.
    pub(crate) fn load(&self, stream: StreamId, home: Bookmarks) -> Result<(), MetaError> {
        let mut found = read(&home, CURSOR.key().number(stream.0))?;
        let mut all = self.all.lock();
        take_all(&mut all, stream);
        all.append(&mut found);
        self.count(&all);
        self.homes.lock().insert(stream, home);
        Ok(())
    }

    /// Lets go of the cursors of a stream that another node serves now.
    pub(crate) fn unload(&self, stream: StreamId) {
        self.homes.lock().remove(&stream);
        self.take(stream);
    }

    /// The cursor of this name.
    pub(crate) fn get(&self, stream: StreamId, name: &str) -> Option<Arc<Bookmark>> {
        self.all.lock().get(&(stream, name.to_owned())).cloned()
    }

    /// The cursor of this name; made at `position`, and not durable yet, if it does not exist.
    pub(crate) fn get_or_make(
        &self,
        stream: StreamId,
        name: &str,
        position: Offset,
    ) -> Result<Arc<Bookmark>, Error> {
        let mut all = self.all.lock();
        if let Some(cursor) = all.get(&(stream, name.to_owned())) {
            return Ok(cursor.clone());
        }
        if all.len() >= CURSORS_MAX {
            return Err(Error::TooManyCursors { max: CURSORS_MAX });
        }
        self.charge.lock().check_more(CURSOR_BYTES)?;
        let home = self.home.clone().or_else(|| self.homes.lock().get(&stream).cloned());
        // The stream has left this node since it was loaded.
        let home = home.ok_or(MetaError::Refused(thetis_meta::Refusal::Fenced))?;
        let cursor = Arc::new(home.create(key(stream, name), position));
        all.insert((stream, name.to_owned()), cursor.clone());
        self.count(&all);
        Ok(cursor)
    }

    /// Names and positions of a stream's cursors, GET's own left out.
    pub(crate) fn list(&self, stream: StreamId) -> Vec<(String, Offset)> {
        let from = (stream, QUEUE.to_owned());
        let all = self.all.lock();
        let of_stream = all.range(from..).take_while(|((of, _), _)| *of == stream);
        let named = of_stream.filter(|((_, name), _)| name != QUEUE);
        named.map(|((_, name), cursor)| (name.clone(), cursor.position())).collect()
    }

    /// Deletes a cursor; false when there is none. Blocks until it is durable, and others with it:
    /// nobody is to get the old cursor, or make a new one, while its record is being deleted.
    pub(crate) fn forget(&self, stream: StreamId, name: &str) -> Result<bool, MetaError> {
        let mut all = self.all.lock();
        let slot = (stream, name.to_owned());
        let Some(cursor) = all.get(&slot) else { return Ok(false) };
        cursor.delete()?;
        all.remove(&slot);
        self.count(&all);
        Ok(true)
    }

    /// Deletes all cursors of a stream that is gone. What fails here is deleted at the next open.
    pub(crate) fn forget_all(&self, stream: StreamId) -> Result<(), MetaError> {
        self.homes.lock().remove(&stream);
        let gone = self.take(stream);
        gone.values().try_for_each(|cursor| cursor.delete())
    }

    /// Makes the positions of a stream's cursors durable. Blocks.
    pub(crate) fn save(&self, stream: StreamId) -> Result<(), MetaError> {
        let its: Vec<Arc<Bookmark>> = {
            let all = self.all.lock();
            let its = all.range((stream, QUEUE.to_owned())..).take_while(|it| it.0.0 == stream);
            its.map(|(_, cursor)| cursor.clone()).collect()
        };
        its.iter().try_for_each(|cursor| cursor.save())
    }

    /// Makes every position durable. Blocks.
    pub(crate) fn save_all(&self) -> Result<(), MetaError> {
        let all: Vec<Arc<Bookmark>> = self.all.lock().values().cloned().collect();
        all.iter().try_for_each(|cursor| cursor.save())
    }
}

/// Makes a position durable soon, without making anybody wait.
pub(crate) fn save_soon(cursor: &Arc<Bookmark>) {
    if let Some(save) = cursor.save_later() {
        tokio::task::spawn_blocking(save);
    }
}

/// The cursors under a key, as they are stored.
pub(crate) fn read(home: &Bookmarks, under: Key) -> Result<All, MetaError> {
    let items = home.records(under)?.into_iter();
    items
        .map(|item| Ok((parts(&item.key)?, Arc::new(home.load(&item).map_err(corrupt)?))))
        .collect()
}

/// Takes the cursors of a stream out of `all`.
fn take_all(all: &mut All, stream: StreamId) -> All {
    let mut taken = all.split_off(&(stream, QUEUE.to_owned()));
    if let Some(first_kept) = taken.keys().find(|(of, _)| *of != stream).cloned() {
        all.append(&mut taken.split_off(&first_kept));
    }
    taken
}

fn key(stream: StreamId, name: &str) -> Key {
    CURSOR.key().number(stream.0).text(name)
}

fn parts(key: &Key) -> Result<(StreamId, String), MetaError> {
    match key.components().as_slice() {
        [_, _, Component::Number(stream), Component::Text(name)] => {
            Ok((StreamId(*stream), name.clone()))
        }
        _ => Err(corrupt(format!("{key:?} is not the key of a cursor"))),
    }
}

fn corrupt(what: String) -> MetaError {
    thetis_meta::Refusal::Corrupt { what }.into()
}

#[cfg(test)]
pub(crate) mod tests {
    use bytes::Bytes;
    use thetis_meta::MemoryStore;
    use thetis_types::clock::{ManualClock, SeededEntropy};

    use crate::cursor::*;

    const STREAM: StreamId = StreamId(3);

    pub(crate) fn meta() -> Bookmarks {
        let meta = Arc::new(MemoryStore::new(Arc::new(ManualClock::default())));
        Bookmarks::new(meta, Arc::new(SeededEntropy::new(1)), CURSOR)
    }

    #[test]
    fn a_saved_position_is_found_again_and_an_unsaved_one_is_not() {
        let meta = meta();
        let cursors = Cursors::open(meta.clone(), |_| true).unwrap();
        let cursor = cursors.get_or_make(STREAM, "billing", Offset(4)).unwrap();
        cursor.save().unwrap();
        assert_eq!(cursor.advance(Offset(9)), Offset(9));
        let found = Cursors::open(meta.clone(), |_| true).unwrap();
        assert_eq!(found.list(STREAM), [("billing".to_owned(), Offset(4))]);
        cursor.save().unwrap();
        let found = Cursors::open(meta, |_| true).unwrap();
        assert_eq!(found.get(STREAM, "billing").unwrap().position(), Offset(9));
    }

    #[test]
    fn a_forgotten_cursor_does_not_come_back() {
        let meta = meta();
        let cursors = Cursors::open(meta.clone(), |_| true).unwrap();
        let (gone, other) = (StreamId(3), StreamId(4));
        for stream in [gone, other] {
            for name in [QUEUE, "a", "b"] {
                cursors.get_or_make(stream, name, Offset(1)).unwrap().save().unwrap();
            }
        }
        let held = cursors.get(gone, "a").unwrap();
        assert!(cursors.forget(gone, "a").unwrap() && !cursors.forget(gone, "a").unwrap());
        held.set(Offset(7));
        held.save().unwrap();
        cursors.forget_all(gone).unwrap();
        let found = Cursors::open(meta.clone(), |_| true).unwrap();
        assert!(found.list(gone).is_empty() && found.get(gone, QUEUE).is_none());
        assert_eq!(found.list(other).len(), 2);
        let found = Cursors::open(meta.clone(), |_| false).unwrap();
        assert!(found.list(other).is_empty());
        assert!(Cursors::open(meta, |_| true).unwrap().list(other).is_empty());
    }

    #[test]
    fn without_room_cursors_load_and_no_new_one_is_made() {
        let meta = meta();
        let earlier = Cursors::open(meta.clone(), |_| true).unwrap();
        for name in ["a", "b", "c"] {
            earlier.get_or_make(STREAM, name, Offset(0)).unwrap().save().unwrap();
        }
        let cursors = Cursors::open(meta, |_| true).unwrap();
        cursors.charge_to(&Account::new(2 * CURSOR_BYTES));
        assert!(cursors.get_or_make(STREAM, "c", Offset(0)).is_ok());
        assert!(matches!(cursors.get_or_make(STREAM, "d", Offset(0)), Err(Error::Memory(_))));
        cursors.forget_all(STREAM).unwrap();
        assert!(cursors.get_or_make(STREAM, "d", Offset(0)).is_ok());
    }

    #[test]
    fn an_acknowledgement_never_goes_back_and_a_seek_does() {
        let cursors = Cursors::open(meta(), |_| true).unwrap();
        let cursor = cursors.get_or_make(STREAM, "a", Offset(5)).unwrap();
        assert_eq!(cursor.advance(Offset(2)), Offset(5));
        cursor.set(Offset(2));
        assert_eq!(cursor.position(), Offset(2));
    }

    #[test]
    fn the_record_is_the_golden_one_and_others_are_refused() {
        let golden: &[u8] = include_bytes!("../golden/text-cursor-v1.bin");
        assert_eq!(CURSOR.decode(&Bytes::from_static(golden)).unwrap(), Offset(0x0102_0304));
        assert_eq!(CURSOR.encode(&Offset(0x0102_0304)), golden);
        for cut in 0..golden.len() {
            assert!(CURSOR.decode(&Bytes::from_static(golden).slice(..cut)).is_err());
        }
    }
}
