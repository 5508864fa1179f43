//! Finds the rows that the records of a batch replace, and the records that a later row has made outdated.
//!
//! The index is a cache of what each file contains. Files never change, so no failover, merge or rollback can make it wrong.
//! A file for which there is no room is read for each commit.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use thetis_columns::{Columns, Extra, Keyed, read_deletes};
use thetis_iceberg::{Change, Content, DataFile, LiveFile};
use thetis_types::{map_of, set_of};

use crate::batch::Pending;
use crate::draft::Draft;
use crate::files::{self, Files, has_positions};
use crate::latest::Removals;
use crate::progress::Moment;
use crate::{Batch, Context, Error};

/// Bytes that a cached file takes besides its rows.
const FILE_OVERHEAD_BYTES: usize = 256;
/// Bytes of a file up to which it is read together with others.
const SMALL_FILE_BYTES: u64 = 128 << 10;

/// 128 bits that stand for a key, or for a path.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Digest([u64; 2]);

impl Digest {
    fn of(seed: u64, scope: i32, key: &[u8]) -> Digest {
        let mut hasher = DefaultHasher::new();
        (seed, scope, key).hash(&mut hasher);
        let first = hasher.finish();
        hasher.write_u8(1);
        Digest([first, hasher.finish()])
    }
}

/// How the keys of a table are compared.
#[derive(Clone, Copy)]
pub(crate) struct Keying {
    pub(crate) seed: u64,
    pub(crate) is_copy: bool,
}

impl Keying {
    /// In place of a partition, for the text and for the bytes of keys that count in all of them.
    const DECODED: i32 = -1;
    const ENCODED: i32 = -2;

    pub(crate) fn digest(self, partition: i32, bytes: &[u8], text: Option<&[u8]>) -> Digest {
        match text {
            Some(text) => Digest::of(self.seed, Keying::DECODED, text),
            None if self.is_copy => self.encoding(bytes),
            None => Digest::of(self.seed, partition, bytes),
        }
    }

    pub(crate) fn encoding(self, bytes: &[u8]) -> Digest {
        Digest::of(self.seed, Keying::ENCODED, bytes)
    }
}

/// Of a data file, the key, the position and the partition of a row. Of a delete file, a path, a position in that file, and 0.
type Entry = (Digest, u32, i32);

/// A record, by its partition and offset.
type RecordId = (i32, u64);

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
        context.index_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add).ok()?;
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
    keying: Keying,
    decoded_key_id: Option<i32>,
    source_id: Option<i32>,
    pub(crate) removals: Removals,
    /// By the path of a data file.
    found: BTreeMap<String, Found>,
    /// The records whose keys have a later row in another partition, even a deleted one.
    pub(crate) outdated: BTreeSet<RecordId>,
}

#[derive(Default)]
struct Found {
    /// The rows that go, and that none of `applied` deletes: by position, the record that follows each in its partition.
    rows: BTreeMap<u32, Option<RecordId>>,
    /// Whether a truncation removes all its rows.
    is_truncated: bool,
    applied: BTreeSet<String>,
}

/// No file has that many rows: readers count them in 32 bits.
fn narrow(position: u64) -> u32 {
    position.try_into().unwrap_or(u32::MAX)
}

fn moment_of(row: &Keyed<'_>) -> Moment {
    Moment {
        micros: row.timestamp_micros,
        partition: row.partition,
        offset: row.offset.cast_unsigned(),
    }
}

impl<'a> Search<'a> {
    pub(crate) fn new(
        context: &'a Arc<Context>,
        index: &'a mut Index,
        keying: Keying,
        columns: &Columns,
        removals: Removals,
    ) -> Search<'a> {
        let (found, outdated) = Default::default();
        Search {
            context,
            index,
            keying,
            decoded_key_id: columns.extra_id(Extra::DecodedKey),
            source_id: columns.extra_id(Extra::Source),
            removals,
            found,
            outdated,
        }
    }

    /// Adds to `change` the removal of all rows that were found.
    pub(crate) fn delete_rows(
        &mut self,
        draft: &mut Draft<'_>,
        change: &mut Change,
    ) -> Result<(), Error> {
        let files = self.update(draft)?;
        let mut deletes = Vec::new();
        change.read_at = draft.table.sequence();
        for (path, data) in &files.data {
            let found = &self.found[path];
            if found.is_truncated {
                let gone = files.own_deletes(data).iter().chain([data]);
                change.removed.extend(gone.map(|it| it.file.path.clone()));
            } else if !found.rows.is_empty() {
                deletes.push((&data.file, found.rows.keys().copied().map(u64::from).collect()));
                change.referenced.push(path.clone());
            }
        }
        change.added.extend(draft.write_deletes(deletes)?);
        Ok(())
    }

    /// By file and position, the key and the partition of each row that a record of the same partition replaces.
    pub(crate) fn replaced_rows(
        &self,
        batch: &Batch,
    ) -> BTreeMap<&String, BTreeMap<u64, (Digest, i32)>> {
        let key = |it: &Pending| Some(((it.record.partition, it.record.offset), it.digest?));
        let keys = map_of(batch.records().filter_map(key));
        let files = self.found.iter().filter(|it| !it.1.rows.is_empty());
        let row = |(at, by): (&u32, &Option<RecordId>)| {
            let by = by.as_ref()?;
            Some((u64::from(*at), (*keys.get(by)?, by.0)))
        };
        files.map(|(path, found)| (path, found.rows.iter().filter_map(row).collect())).collect()
    }

    /// Searches the files that were not searched yet, and returns all that count.
    pub(crate) fn update(&mut self, draft: &Draft<'_>) -> Result<Files, Error> {
        if self.removals.keys.is_empty() && !self.removals.truncator.has_new() {
            return Ok(Files::default());
        }
        let files = Files::of(draft.table)?;
        let live: BTreeSet<&String> = set_of(files.all().map(|it| &it.file.path));
        self.index.0.retain(|path, _| live.contains(path));
        let readable = files
            .all()
            .filter(|it| has_positions(it) || (it.file.content == Content::Data && !it.is_alien));
        self.cache(draft, readable.map(|it| &it.file).filter(|it| it.bytes <= SMALL_FILE_BYTES))?;
        for (path, data) in &files.data {
            files::check_readable(data)?;
            let is_valid = |it: &Found| {
                // A rollback takes delete files away, and their rows count again.
                it.applied.iter().all(|path| live.contains(path))
            };
            let mut found = match self.found.remove(path).filter(is_valid) {
                Some(found) => found,
                None => {
                    let found = self.find(draft, &data.file)?;
                    self.truncate(draft, &files, data, found)?
                }
            };
            for deletes in files.deletes(data).filter(|it| has_positions(it)) {
                if !found.rows.is_empty() && found.applied.insert(deletes.file.path.clone()) {
                    self.apply(draft, &deletes.file, path, &mut found)?;
                }
            }
            self.found.insert(path.clone(), found);
        }
        Ok(files)
    }

    fn find(&mut self, draft: &Draft<'_>, data: &DataFile) -> Result<Found, Error> {
        self.cache(draft, [data])?;
        let keys = &self.removals.keys;
        let mut found = Found::default();
        // The rows that have one of the keys in another partition.
        let mut rivals = BTreeMap::<u32, Vec<_>>::new();
        let mut check = |(digest, position, partition): Entry| {
            let from = keys[keys.partition_point(|it| it.digest < digest)..].iter();
            for key in from.take_while(|it| it.digest == digest) {
                match key.moment.partition == partition {
                    true => _ = found.rows.insert(position, Some((partition, key.moment.offset))),
                    false => rivals.entry(position).or_default().push(*key),
                }
            }
        };
        match self.index.0.get(&data.path).map(|it| &it.entries) {
            None => self.scan(draft, data, check)?,
            Some(entries) if entries.len() < keys.len() => entries.iter().copied().for_each(check),
            Some(entries) => {
                for digest in keys.chunk_by(|a, b| a.digest == b.digest).map(|it| it[0].digest) {
                    let from = entries[entries.partition_point(|it| it.0 < digest)..].iter();
                    from.take_while(|it| it.0 == digest).copied().for_each(&mut check);
                }
            }
        }
        if rivals.is_empty() {
            return Ok(found);
        }
        // Times and bytes are needed too seldom for a place in the index.
        files::rows(draft, data, None, |row| {
            let position = narrow(row.position);
            for key in rivals.get(&position).into_iter().flatten() {
                let record = (key.moment.partition, key.moment.offset);
                match key.rivals(self.keying, self.keying.encoding(row.key.unwrap_or_default())) {
                    true if key.moment.is_before(moment_of(&row)) => {
                        _ = self.outdated.insert(record)
                    }
                    true => _ = found.rows.insert(position, None),
                    false => {}
                }
            }
        })?;
        Ok(found)
    }

    /// Adds to `found` the rows that the truncations of the batch remove.
    fn truncate(
        &mut self,
        draft: &Draft<'_>,
        files: &Files,
        data: &LiveFile,
        mut found: Found,
    ) -> Result<Found, Error> {
        let truncator = &mut self.removals.truncator;
        if !truncator.has_new() {
            return Ok(found);
        }
        let mut names = BTreeSet::<Arc<str>>::new();
        let mut sources = Vec::new();
        files::texts(draft, &data.file, self.source_id, |position, name| {
            let name = names.get(name).cloned().unwrap_or_else(|| name.into());
            names.insert(name.clone());
            sources.resize(narrow(position) as usize, None);
            sources.push(Some(name));
        })?;
        let deleted = files.deleted(draft, data)?;
        let mut sources = sources.into_iter();
        let mut truncated = Vec::new();
        let mut is_needed = false;
        files::rows(draft, &data.file, None, |row| {
            let source = sources.next().flatten();
            if deleted.binary_search(&row.position).is_ok() {
                // It may still have to suppress an older record of its key.
                is_needed |= !truncator.covers(source.as_deref(), moment_of(&row));
            } else if truncator.removes_row(source.as_deref(), moment_of(&row)) {
                truncated.push(narrow(row.position));
            } else {
                is_needed = true;
            }
        })?;
        if !is_needed {
            return Ok(Found { is_truncated: true, ..Found::default() });
        }
        found.rows.extend(truncated.into_iter().map(|position| (position, None)));
        Ok(found)
    }

    /// Takes out of `found` the rows that `deletes` has for the data file at `path`.
    fn apply(
        &mut self,
        draft: &Draft<'_>,
        deletes: &DataFile,
        path: &str,
        found: &mut Found,
    ) -> Result<(), Error> {
        self.cache(draft, [deletes])?;
        let path = Digest::of(self.keying.seed, 0, path.as_bytes());
        match self.index.0.get(&deletes.path) {
            Some(cached) => {
                found.rows.retain(|it, _| cached.entries.binary_search(&(path, *it, 0)).is_err());
            }
            None => self.scan(draft, deletes, |(target, position, _)| {
                if target == path {
                    found.rows.remove(&position);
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
        if file.content != Content::Data {
            let entry =
                |path: &str, at| (Digest::of(self.keying.seed, 0, path.as_bytes()), narrow(at), 0);
            return Ok(read_deletes(files::read(draft, file), |path, at| each(entry(path, at)))?);
        }
        files::rows(draft, file, self.decoded_key_id, |row| {
            if let Some(key) = row.key {
                let digest = self.keying.digest(row.partition, key, row.decoded_key);
                each((digest, narrow(row.position), row.partition));
            }
        })
    }
}
