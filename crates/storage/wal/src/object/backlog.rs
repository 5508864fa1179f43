//! Chooses the objects that are merged together (docs/design/object-log.md). Pure functions;
//! `regroup` does the merging.
//!
//! Whole objects are chosen, never single logs, so that one download serves all logs of an object.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use thetis_types::{Offset, set_of};

use super::Options;
use super::piece::ObjectId;
use super::record::ObjectRecord;
use crate::LogId;

/// Appended objects have level 0, and each merge adds one, up to the last level.
pub(crate) const LEVELS: u32 = 4;

/// When the objects of one level are merged.
struct Rule {
    /// They are due once a log has a slice in this many of them.
    depth: usize,
    /// So many are due however small they are.
    objects_max: usize,
    /// A slice is large enough if no more than this many of its size fit in a merged object.
    slices_max: u64,
}

const RULES: [Rule; LEVELS as usize] = [
    Rule { depth: 16, objects_max: 256, slices_max: 4 },
    Rule { depth: 32, objects_max: 1024, slices_max: 16 },
    Rule { depth: 32, objects_max: 1024, slices_max: 16 },
    // Without this rule, the index of a partition that gets a few bytes an hour would grow with time.
    Rule { depth: 32, objects_max: 1024, slices_max: 1024 },
];

/// The level of the pieces of a generation.
pub(crate) fn level_of(generation: u32) -> u32 {
    generation % LEVELS
}

/// The lowest generation of `level` that readers prefer to the generation `replaced`.
pub(crate) fn generation_after(replaced: u32, level: u32) -> u32 {
    let same_round = replaced - level_of(replaced) + level;
    if same_round > replaced { same_round } else { same_round + LEVELS }
}

/// Whether slices of this level and size are not worth another merge.
pub(crate) fn is_large(level: u32, slice_bytes: u64, options: &Options) -> bool {
    slice_bytes > options.merged_bytes_max / RULES[level as usize].slices_max
}

/// The work of moving all live slices out of some objects. It may take many rounds.
#[derive(Default)]
pub(crate) struct Pass {
    pub(crate) objects: BTreeSet<ObjectId>,
    /// The logs that are not done, each with the offset up to which it is done.
    pub(crate) logs: BTreeMap<LogId, Offset>,
    /// Its purpose is to delete the objects, and not to make slices larger.
    pub(crate) is_erasure: bool,
    /// No index head refers to the objects any more.
    pub(crate) is_prepared: bool,
}

impl Pass {
    pub(crate) fn add(&mut self, source: Source) {
        self.objects.insert(source.object);
        self.logs.extend(source.logs.into_iter().map(|log| (log, Offset(0))));
    }

    /// The level of a slice that is made from pieces of at most `level`.
    pub(crate) fn level_after(&self, level: u32) -> u32 {
        (level + u32::from(!self.is_erasure)).clamp(1, LEVELS - 1)
    }
}

/// An object that may be merged.
pub(crate) struct Source {
    pub(crate) object: ObjectId,
    bytes: u64,
    logs: Vec<LogId>,
}

impl Source {
    pub(crate) fn new(object: ObjectId, record: &ObjectRecord) -> Source {
        let logs = record.logs.iter().map(|share| share.log).collect();
        Source { object, bytes: record.live_bytes(), logs }
    }

    /// Whether its average slice is worth another merge.
    pub(crate) fn is_small(&self, level: u32, options: &Options) -> bool {
        let average = self.bytes.checked_div(self.logs.len() as u64);
        average.is_some_and(|bytes| !is_large(level, bytes, options))
    }
}

/// The objects with small slices, by level, oldest first.
#[derive(Default)]
pub(crate) struct Backlog {
    levels: [VecDeque<Source>; LEVELS as usize],
    /// Bytes that were added to level 0 since the last round.
    pub(crate) new_bytes: u64,
}

impl Backlog {
    pub(crate) fn add(&mut self, level: u32, source: Source, options: &Options) {
        if source.is_small(level, options) {
            self.new_bytes += if level == 0 { source.bytes } else { 0 };
            self.levels[level as usize].push_back(source);
        }
    }

    /// Adds objects that were found in metadata, oldest first, each with its level.
    pub(crate) fn add_older(&mut self, found: impl DoubleEndedIterator<Item = (u32, Source)>) {
        let known: BTreeSet<ObjectId> = set_of(self.levels.iter().flatten().map(|it| it.object));
        for (level, source) in found.rev().filter(|(_, it)| !known.contains(&it.object)) {
            self.levels[level as usize].push_front(source);
        }
    }

    pub(crate) fn remove(&mut self, objects: &BTreeSet<ObjectId>) {
        for sources in &mut self.levels {
            sources.retain(|source| !objects.contains(&source.object));
        }
    }

    /// Leaves the objects of an erasure to it, and the appended objects between them, so that its
    /// slices have no gaps.
    pub(crate) fn hand_to(&mut self, erasure: &mut Pass) {
        let mut oldest = self.levels[0].iter().take(RULES[0].objects_max);
        if let Some(last) = oldest.rposition(|it| erasure.objects.contains(&it.object)) {
            self.levels[0].drain(..=last).for_each(|source| erasure.add(source));
        }
        self.remove(&erasure.objects);
    }

    /// Takes the oldest objects of a level if they are due. Beyond what is due, it takes only what
    /// fits in one merged object, because each further one costs a request to every source.
    pub(crate) fn take_due(&mut self, level: u32, options: &Options) -> Option<Pass> {
        let (sources, rule) = (&mut self.levels[level as usize], &RULES[level as usize]);
        let mut slices: BTreeMap<LogId, usize> = BTreeMap::new();
        let (mut count, mut bytes, mut depth) = (0, 0, 0);
        for source in sources.iter().take(rule.objects_max) {
            if depth >= rule.depth * 3 / 4 && bytes + source.bytes > options.merged_bytes_max {
                break;
            }
            count += 1;
            bytes += source.bytes;
            for log in &source.logs {
                let slices = slices.entry(*log).or_default();
                *slices += 1;
                depth = depth.max(*slices);
            }
        }
        let is_full = count < sources.len() || count == rule.objects_max;
        let is_due = is_full || (depth >= rule.depth && bytes >= options.merged_bytes_min);
        is_due.then(|| {
            let mut pass = Pass::default();
            sources.drain(..count).for_each(|source| pass.add(source));
            pass
        })
    }
}
