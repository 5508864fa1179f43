//! Finds the rows that new records of a compacted topic replace.
//!
//! The index is a cache of what each file contains. Files never change, so no failover, merge or rollback can make it wrong.
//! A file for which there is no room is read for each commit.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use thetis_columns::{read_deletes, read_keys};
use thetis_iceberg::{Change, Content, DataFile};

use crate::draft::Draft;
use crate::files::{self, Files, has_positions};
use crate::{Context, Error};

/// Bytes that a cached file takes besides its rows.
const FILE_OVERHEAD_BYTES: usize = 256;
/// Bytes of a file up to which it is read together with others.
const SMALL_FILE_BYTES: u64 = 128 << 10;

/// 128 bits that stand for a key in its partition, or for a path.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Digest([u64; 2]);

impl Digest {
    pub(crate) fn of(seed: u64, partition: i32, key: &[u8]) -> Digest {
        let mut hasher = DefaultHasher::new();
        (seed, partition, key).hash(&mut hasher);
        let first = hasher.finish();
        hasher.write_u8(1);
        Digest([first, hasher.finish()])
    }
}

/// Of a data file, the key and the position of a row. Of a delete file, a path and a position in that file.
type Entry = (Digest, u64);

/// The sorted entries of a file, counted in the node's limit.
struct Cached {
    context: Arc<Context>,
    bytes: usize,
    entries: Vec<Entry>,
}

impl Cached {
    fn reserve(context: &Arc<Context>, rows: u64) -> Option<Cached> {
        let rows = usize::try_from(rows).ok()?;
        let bytes = rows.checked_mul(size_of::<Entry>())?.checked_add(FILE_OVERHEAD_BYTES)?;
        let add =
            |used: usize| used.checked_add(bytes).filter(|it| *it <= context.settings.index_bytes);
        context.index_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).ok()?;
        Some(Cached { context: context.clone(), bytes, entries: Vec::with_capacity(rows) })
    }
}

impl Drop for Cached {
    fn drop(&mut self) {
        self.context.index_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The cached files of one table, by path.
#[derive(Default)]
pub(crate) struct Index(BTreeMap<String, Cached>);

/// The search for the keys of one batch. After a conflict it reads only the files that are new.
pub(crate) struct Search<'a> {
    context: &'a Arc<Context>,
    index: &'a mut Index,
    /// Sorted.
    keys: Vec<Digest>,
    /// By the path of a data file.
    found: BTreeMap<String, Found>,
}

#[derive(Default)]
struct Found {
    /// Of the rows that have one of the keys, and that none of `applied` deletes.
    positions: BTreeSet<u64>,
    applied: BTreeSet<String>,
}

impl<'a> Search<'a> {
    pub(crate) fn new(
        context: &'a Arc<Context>,
        index: &'a mut Index,
        keys: Vec<Digest>,
    ) -> Search<'a> {
        Search { context, index, keys, found: BTreeMap::new() }
    }

    /// Adds to `change` the deletes of all rows that have one of the keys.
    pub(crate) fn delete_rows(
        &mut self,
        draft: &mut Draft<'_>,
        change: &mut Change,
    ) -> Result<(), Error> {
        let files = self.update(draft)?;
        let mut deletes = Vec::new();
        for (path, data) in &files.data {
            let found = &self.found[path];
            if !found.positions.is_empty() {
                deletes.push((&data.file, found.positions.iter().copied().collect()));
                change.referenced.push(path.clone());
            }
        }
        change.added.extend(draft.write_deletes(deletes)?);
        Ok(())
    }

    /// Searches the files that were not searched yet, and returns all that count.
    pub(crate) fn update(&mut self, draft: &Draft<'_>) -> Result<Files, Error> {
        if self.keys.is_empty() {
            return Ok(Files::default());
        }
        let files = Files::of(draft.table)?;
        let live: BTreeSet<&String> = files.all().map(|it| &it.file.path).collect();
        self.index.0.retain(|path, _| live.contains(path));
        let readable = files
            .all()
            .filter(|it| has_positions(it) || (it.file.content == Content::Data && !it.is_alien));
        self.cache(draft, readable.map(|it| &it.file).filter(|it| it.bytes <= SMALL_FILE_BYTES))?;
        for (path, data) in &files.data {
            if data.is_alien {
                let why =
                    format!("another program has added {path} in another format or partitioning");
                return Err(Error::Foreign(why));
            }
            let mut found = match self.found.remove(path) {
                Some(found) => found,
                None => self.find(draft, &data.file)?,
            };
            for deletes in files.deletes(data).filter(|it| has_positions(it)) {
                if !found.positions.is_empty() && found.applied.insert(deletes.file.path.clone()) {
                    self.apply(draft, &deletes.file, path, &mut found.positions)?;
                }
            }
            self.found.insert(path.clone(), found);
        }
        Ok(files)
    }

    fn find(&mut self, draft: &Draft<'_>, data: &DataFile) -> Result<Found, Error> {
        self.cache(draft, [data])?;
        let mut found = Found::default();
        let check = |(key, position): Entry| {
            if self.keys.binary_search(&key).is_ok() {
                found.positions.insert(position);
            }
        };
        match self.index.0.get(&data.path).map(|it| &it.entries) {
            None => self.scan(draft, data, check)?,
            Some(entries) if entries.len() < self.keys.len() => {
                entries.iter().copied().for_each(check)
            }
            Some(entries) => {
                for key in &self.keys {
                    let from = entries[entries.partition_point(|it| it.0 < *key)..].iter();
                    found.positions.extend(from.take_while(|it| it.0 == *key).map(|it| it.1));
                }
            }
        }
        Ok(found)
    }

    /// Takes out of `positions` those that `deletes` has for the data file at `path`.
    fn apply(
        &mut self,
        draft: &Draft<'_>,
        deletes: &DataFile,
        path: &str,
        positions: &mut BTreeSet<u64>,
    ) -> Result<(), Error> {
        self.cache(draft, [deletes])?;
        let path = Digest::of(self.context.seed, 0, path.as_bytes());
        match self.index.0.get(&deletes.path) {
            Some(cached) => {
                positions.retain(|it| cached.entries.binary_search(&(path, *it)).is_err())
            }
            None => self.scan(draft, deletes, |(target, position)| {
                if target == path {
                    positions.remove(&position);
                }
            })?,
        }
        Ok(())
    }

    /// Reads files into the index, as far as there is room.
    fn cache<'f>(
        &mut self,
        draft: &Draft<'_>,
        files: impl IntoIterator<Item = &'f DataFile>,
    ) -> Result<(), Error> {
        let new = files.into_iter().filter(|it| !self.index.0.contains_key(&it.path));
        let read = self.context.each(&Vec::from_iter(new), |file| {
            let Some(mut cached) = Cached::reserve(self.context, file.rows) else {
                return Ok(None);
            };
            self.scan(draft, file, |entry| cached.entries.push(entry))?;
            cached.entries.sort_unstable();
            Ok(Some((file.path.clone(), cached)))
        })?;
        self.index.0.extend(read.into_iter().flatten());
        Ok(())
    }

    fn scan(
        &self,
        draft: &Draft<'_>,
        file: &DataFile,
        mut each: impl FnMut(Entry),
    ) -> Result<(), Error> {
        let (seed, bytes) = (self.context.seed, files::read(draft, file));
        if file.content == Content::Data {
            read_keys(bytes, |row| {
                if let Some(key) = row.key {
                    each((Digest::of(seed, row.partition, key), row.position));
                }
            })?;
        } else {
            read_deletes(bytes, |path, at| each((Digest::of(seed, 0, path.as_bytes()), at)))?;
        }
        Ok(())
    }
}
