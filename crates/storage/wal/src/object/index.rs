//! A snapshot of a log's index: which piece serves each offset, and how a commit or a trim changes
//! that. Pure functions; `log` loads the index and the writer stores it.

use std::collections::{BTreeSet, BinaryHeap};
use std::sync::Arc;

use thetis_meta::Version;
use thetis_types::{ColdSort, Epoch, Offset, set_of};

use super::backlog::{generation_after, level_of};
use super::piece::{ObjectId, Piece};
use super::record::{IndexHead, IndexRecord};

/// Consecutive pieces of a log that become one slice.
#[derive(Default)]
pub(crate) struct Run {
    /// Entries that end at or before this offset are left out.
    pub(crate) from: Offset,
    pub(crate) end: Offset,
    pub(crate) pieces: Vec<Arc<Piece>>,
    pub(crate) bytes: u64,
    /// The highest generation and the highest level of the pieces.
    pub(crate) generation: u32,
    pub(crate) level: u32,
}

/// An index record with the number in its key.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Filed {
    pub(crate) number: u64,
    pub(crate) record: IndexRecord,
}

/// The piece that serves reads from an offset on, and its index record.
#[derive(Clone, Debug)]
struct Best {
    from: Offset,
    piece: Arc<Piece>,
    filed: Arc<Filed>,
}

/// An immutable snapshot of a log's metadata, and of the damage found in its objects. A reader
/// holds the snapshot that it started with, which keeps the referenced objects from being deleted.
#[derive(Clone, Debug)]
pub(crate) struct Index {
    /// The version of the index head; `None` when there is none yet.
    pub(crate) version: Option<Version>,
    /// The head's version when it was last read. Only this engine has written the head since then.
    pub(crate) read_at: Option<Version>,
    /// The index head, with the pieces that only commit records have so far.
    pub(crate) head: IndexHead,
    records: Arc<Vec<Arc<Filed>>>,
    /// Objects whose slice was found damaged or missing. Normal reads avoid them, and the pieces
    /// from which they were merged are kept.
    shunned: Arc<Vec<ObjectId>>,
    /// The best piece among the index records for each offset, in offset order.
    cover: Arc<Vec<Best>>,
}

impl Index {
    pub(crate) fn new(version: Option<Version>, head: IndexHead, records: Vec<Filed>) -> Index {
        let records = records.into_iter().map(Arc::new).collect();
        let index = Index {
            version,
            read_at: version,
            head,
            records: Arc::default(),
            shunned: Arc::default(),
            cover: Arc::default(),
        };
        index.with_records(records)
    }

    /// This index, after its head was read again and found at `version`.
    pub(crate) fn read_again(self, version: Version) -> Index {
        Index { version: Some(version), read_at: Some(version), ..self }
    }

    /// This index, whose head was just stored under `version`.
    pub(crate) fn stored(self, version: Version) -> Index {
        Index { version: Some(version), ..self }
    }

    fn with_records(&self, records: Vec<Arc<Filed>>) -> Index {
        let cover = Arc::new(cover(&records, &self.shunned, self.head.start));
        Index { records: Arc::new(records), cover, ..self.clone() }
    }

    /// The piece to read for `offset`: the newest generation that is not known to be damaged or
    /// missing.
    pub(crate) fn at(&self, offset: Offset) -> Option<&Arc<Piece>> {
        let newest = self.head.pieces.iter();
        let mut newest = newest.filter(|piece| !self.shunned.contains(&piece.object));
        newest.find(|piece| piece.range.contains(offset)).or_else(|| {
            let after = self.cover.partition_point(|best| best.from <= offset);
            let Best { piece, .. } = self.cover[..after].last()?;
            piece.range.contains(offset).then_some(piece)
        })
    }

    /// Whether pieces that are not known to be damaged have all of `[from, until)`.
    pub(crate) fn covers(&self, from: Offset, until: Offset) -> bool {
        let mut at = from;
        while at < until {
            let Some(piece) = self.at(at) else { return false };
            at = piece.range.end;
        }
        true
    }

    /// The next best piece for `offset`, after the objects in `tried` have failed. A piece that was
    /// found damaged earlier is still tried last, since the damage may have occurred in transit.
    pub(crate) fn another(&self, offset: Offset, tried: &[ObjectId]) -> Option<(u32, &Arc<Piece>)> {
        let newest = self.head.pieces.iter().map(|piece| (0, piece));
        let filed = self.records.iter().flat_map(|filed| {
            filed.record.pieces.iter().map(|piece| (filed.record.generation, piece))
        });
        let all = newest.chain(filed);
        let left = all.filter(|(_, p)| p.range.contains(offset) && !tried.contains(&p.object));
        left.max_by_key(|(generation, piece)| (!self.is_shunned(piece.object), *generation))
    }

    /// When the index record with `piece` was written; `None` for a piece in the head.
    pub(crate) fn filed_ms(&self, piece: &Arc<Piece>) -> Option<i64> {
        let mut records = self.records.iter().map(|filed| &filed.record);
        Some(records.find(|it| it.pieces.iter().any(|its| Arc::ptr_eq(its, piece)))?.since_ms)
    }

    /// All pieces that cover `offset`, the best first, each with its generation.
    pub(crate) fn all_at(&self, offset: Offset) -> Vec<(u32, &Arc<Piece>)> {
        let mut tried = Vec::new();
        let mut found = Vec::new();
        while let Some((generation, piece)) = self.another(offset, &tried) {
            tried.push(piece.object);
            found.push((generation, piece));
        }
        found
    }

    /// Whether the log's slice of `object` was found damaged or missing.
    pub(crate) fn is_shunned(&self, object: ObjectId) -> bool {
        self.shunned.contains(&object)
    }

    /// This index, with the log's slice of `object` marked as damaged or missing.
    pub(crate) fn without(&self, object: ObjectId) -> Index {
        if self.shunned.contains(&object) {
            return self.clone();
        }
        let mut shunned = self.shunned.to_vec();
        shunned.push(object);
        Index { shunned: Arc::new(shunned), ..self.clone() }.with_records(self.records.to_vec())
    }

    /// The index after a commit of `piece`. If the head was full, also returns the index record
    /// that must be written before the head.
    pub(crate) fn appended(
        &self,
        piece: Arc<Piece>,
        pieces_max: usize,
        number: u64,
        now_ms: i64,
    ) -> (Index, Option<Arc<Filed>>) {
        let mut next = self.clone();
        let mut filed = None;
        if next.head.pieces.len() >= pieces_max.max(1) {
            let (after, new) = next.with_filed(next.head.pieces.len(), number, now_ms);
            next = after;
            filed = Some(new);
        }
        next.head.append(piece);
        (next, filed)
    }

    /// The index after the oldest `count` pieces of its head have moved to a new index record, and
    /// that index record.
    pub(crate) fn with_filed(&self, count: usize, number: u64, now_ms: i64) -> (Index, Arc<Filed>) {
        let mut next = self.clone();
        let pieces = next.head.pieces.drain(..count).collect();
        let record = IndexRecord { generation: 0, since_ms: now_ms, pieces };
        let new = Arc::new(Filed { number, record });
        (next.filed(Arc::clone(&new)), new)
    }

    /// The index with one more index record.
    pub(crate) fn filed(&self, new: Arc<Filed>) -> Index {
        let mut records = self.records.to_vec();
        let start = new.record.range().start;
        let place = records.partition_point(|filed| filed.record.range().start <= start);
        // PERF: a new record nearly always starts where the others end, so extend the cover.
        // Recomputing it would take time proportional to the length of the log.
        let ends = self.cover.last().map_or(Offset(0), |best| best.piece.range.end);
        if start >= ends && new.record.pieces.iter().all(|it| !self.is_shunned(it.object)) {
            let mut cover = self.cover.to_vec();
            cover.extend(new.record.pieces.iter().map(|piece| Best {
                from: piece.range.start,
                piece: Arc::clone(piece),
                filed: Arc::clone(&new),
            }));
            records.insert(place, new);
            return Index { records: Arc::new(records), cover: Arc::new(cover), ..self.clone() };
        }
        records.insert(place, new);
        self.with_records(records)
    }

    /// The index without the index records in `gone`.
    pub(crate) fn unfiled(&self, gone: &[Arc<Filed>]) -> Index {
        let is_gone = |filed: &Arc<Filed>| gone.iter().any(|gone| gone.number == filed.number);
        let kept = self.records.iter().filter(|filed| !is_gone(filed));
        self.with_records(kept.cloned().collect())
    }

    /// The pieces of the head, and the index records, that lie wholly below `before`.
    pub(crate) fn dead(&self, before: Offset) -> (Vec<Arc<Piece>>, Vec<Arc<Filed>>) {
        let pieces = self.head.pieces.iter().filter(|piece| piece.range.end <= before);
        let records = self.records.iter().filter(|filed| filed.record.range().end <= before);
        (pieces.cloned().collect(), records.cloned().collect())
    }

    /// The live pieces of index records that lie in `objects`, from `from` on, in runs of at most
    /// `bytes_max`.
    pub(crate) fn runs(
        &self,
        objects: &BTreeSet<ObjectId>,
        from: Offset,
        bytes_max: u64,
    ) -> Vec<Run> {
        let start = from.max(self.head.start);
        let mut runs: Vec<Run> = Vec::new();
        for Best { from, piece, filed } in self.cover.iter() {
            if piece.range.end <= start || !objects.contains(&piece.object) {
                continue;
            }
            let from = start.max(*from);
            if runs
                .last()
                .is_none_or(|run| run.end != from || run.bytes + piece.bytes() > bytes_max)
            {
                runs.push(Run { from, end: from, ..Run::default() });
            }
            let run = runs.last_mut().expect("one was begun");
            run.end = piece.range.end;
            run.pieces.push(Arc::clone(piece));
            run.bytes += piece.bytes();
            run.generation = run.generation.max(filed.record.generation);
            run.level = run.level.max(level_of(filed.record.generation));
        }
        runs
    }

    /// New index records for the live pieces that share an index record with a piece in `objects`.
    /// An index record is released only as a whole, so these pieces would keep the objects. A damaged
    /// piece cannot be copied, and gets an index record of its own.
    pub(crate) fn neighbours(
        &self,
        objects: &BTreeSet<ObjectId>,
        since_ms: i64,
    ) -> Vec<IndexRecord> {
        let is_leaving = |piece: &Arc<Piece>| objects.contains(&piece.object);
        let mixed = self.records.iter().filter(|it| it.record.pieces.iter().any(is_leaving));
        let successor = |filed: &Filed, pieces| {
            let old = filed.record.generation;
            IndexRecord { generation: generation_after(old, level_of(old)), since_ms, pieces }
        };
        let mut records = Vec::new();
        for filed in mixed.clone().filter(|filed| filed.record.pieces.len() > 1) {
            let damaged = filed.record.pieces.iter().filter(|it| self.is_shunned(it.object));
            records.extend(damaged.map(|piece| successor(filed, vec![Arc::clone(piece)])));
        }
        let mixed: BTreeSet<u64> = set_of(mixed.map(|filed| filed.number));
        let mut staying =
            Vec::from_iter(self.cover.iter().filter(|it| mixed.contains(&it.filed.number)));
        staying.retain(|it| !is_leaving(&it.piece) && it.piece.range.end > self.head.start);
        let follows = |one: &&Best, next: &&Best| {
            one.filed.number == next.filed.number && one.piece.range.end == next.piece.range.start
        };
        for part in staying.chunk_by(follows) {
            let pieces = part.iter().map(|best| Arc::clone(&best.piece)).collect();
            records.push(successor(&part[0].filed, pieces));
        }
        records
    }

    /// Index records whose pieces were all replaced by better ones no later than `since_ms`. Each
    /// comes with the objects of its replacements, which must exist before the record is dropped.
    pub(crate) fn superseded(&self, since_ms: i64) -> Vec<(Arc<Filed>, Vec<ObjectId>)> {
        let in_use: BTreeSet<u64> = set_of(self.cover.iter().map(|best| best.filed.number));
        let unused = self.records.iter().filter(|filed| !in_use.contains(&filed.number));
        let better = unused.filter_map(|filed| {
            let mut objects = Vec::new();
            for piece in &filed.record.pieces {
                let has_own_record = self.is_shunned(piece.object)
                    && filed.record.pieces.len() > 1
                    && self
                        .records
                        .iter()
                        .any(|it| it.record.pieces == std::slice::from_ref(piece));
                if !has_own_record {
                    objects.extend(self.replacements(piece, since_ms)?);
                }
            }
            objects.dedup();
            Some((Arc::clone(filed), objects))
        });
        better.collect()
    }

    /// The objects that serve the live offsets of `piece`, if they have all of them since `since_ms`.
    fn replacements(&self, piece: &Piece, since_ms: i64) -> Option<Vec<ObjectId>> {
        let mut at = piece.range.start.max(self.head.start);
        let first = self.cover.partition_point(|best| best.piece.range.end <= at);
        let (mut rest, mut objects) = (self.cover[first..].iter(), Vec::new());
        while at < piece.range.end {
            let best =
                rest.next().filter(|it| it.from <= at && it.filed.record.since_ms <= since_ms)?;
            objects.push(best.piece.object);
            at = best.piece.range.end;
        }
        Some(objects)
    }

    /// All pieces that the log references, of every generation.
    pub(crate) fn pieces(&self) -> impl Iterator<Item = &Arc<Piece>> {
        let records = self.records.iter().flat_map(|filed| &filed.record.pieces);
        self.head.pieces.iter().chain(records)
    }

    /// Whether the log still references a slice of `object`.
    pub(crate) fn names(&self, object: ObjectId) -> bool {
        self.pieces().any(|piece| piece.object == object)
    }

    /// The largest epoch not above `epoch` that has entries in `[from, until)`, and where that
    /// epoch ends.
    pub(crate) fn epoch_end(
        &self,
        epoch: Epoch,
        from: Offset,
        until: Offset,
    ) -> Option<(Epoch, Offset)> {
        let mut found = None;
        let mut at = from;
        while at < until
            && let Some(piece) = self.at(at)
        {
            let ends = piece.epochs.iter().skip(1).map(|(_, first)| *first);
            let ends = ends.chain([piece.range.end]);
            for ((its, first), end) in piece.epochs.iter().zip(ends) {
                if *its <= epoch && end > from && *first < until {
                    found = Some((*its, end));
                }
            }
            at = piece.range.end;
        }
        found
    }
}

/// For each offset in `records` from `start` on, the piece of the newest generation that covers it.
/// `records` must be sorted by first offset.
fn cover(records: &[Arc<Filed>], shunned: &[ObjectId], start: Offset) -> Vec<Best> {
    let pieces = records
        .iter()
        .flat_map(|filed| filed.record.pieces.iter().map(move |piece| (filed, piece)));
    let mut pieces: Vec<(&Arc<Filed>, &Arc<Piece>)> =
        pieces.filter(|(_, piece)| !shunned.contains(&piece.object)).collect();
    pieces.cold_sort_by_key(|(_, piece)| piece.range.start);
    let mut cover = Vec::new();
    let mut begun = BinaryHeap::new();
    let mut next = 0;
    let mut at = start;
    loop {
        while let Some((filed, piece)) = pieces.get(next).filter(|(_, p)| p.range.start <= at) {
            begun.push((filed.record.generation, piece.range.end, next));
            next += 1;
        }
        match (begun.peek(), pieces.get(next)) {
            (Some((_, end, _)), _) if *end <= at => {
                begun.pop();
            }
            (Some((_, end, place)), _) => {
                let (filed, piece) = pieces[*place];
                let (piece, filed) = (Arc::clone(piece), Arc::clone(filed));
                let from = if cover.is_empty() { piece.range.start } else { at };
                cover.push(Best { from, piece, filed });
                at = *end;
            }
            (None, Some((_, piece))) => at = piece.range.start,
            (None, None) => return cover,
        }
    }
}

#[cfg(test)]
mod tests;
