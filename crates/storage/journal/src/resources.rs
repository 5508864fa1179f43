//! The threads and the memory that the journals of one process share, and each journal's part of that memory.

use std::sync::{Arc, Weak};

use thetis_types::pool::ThreadPool;
use thetis_types::sync::Mutex;

use crate::files::CacheLimits;
use crate::format::{block_ceil, mem};
use crate::memory::huge_page::HUGE_PAGE;
use crate::options::Options;
use crate::shared::Shared;
use crate::write::backpressure::UNSEALED_FILES_MAX;

/// The first file of a journal that shares its process. Later ones grow with the load.
const FIRST_FILE_BYTES: u64 = 256 << 10;
/// With smaller files, a store would soon have too many.
const FILE_BYTES_MIN: u64 = 4 << 20;
/// The least that may wait for the operating system, and for the device.
const BACKLOG_BYTES_MIN: u64 = 256 << 10;
const UNFLUSHED_BYTES_MIN: u64 = 1 << 20;
/// Sealed files that all journals together keep open, but at least one each.
const OPEN_FILES_MAX: usize = 128;

/// What [`Journal::open_sharing`](crate::Journal::open_sharing) draws on. Each open journal gets an equal part of the memory.
pub struct ProcessResources {
    pool: ThreadPool,
    budget: Mutex<MemoryBudget>,
}

struct MemoryBudget {
    bytes: u64,
    journals: Vec<Weak<Shared>>,
}

impl ProcessResources {
    /// Resources with this much memory for all journals together.
    #[must_use]
    pub fn new(pool: ThreadPool, memory_bytes: u64) -> ProcessResources {
        let budget = Mutex::new(MemoryBudget { bytes: memory_bytes, journals: Vec::new() });
        ProcessResources { pool, budget }
    }

    /// The threads.
    #[must_use]
    pub fn pool(&self) -> &ThreadPool {
        &self.pool
    }

    /// The memory for all journals together.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.budget.lock().bytes
    }

    /// Changes the memory, also for the journals that are open.
    pub fn set_memory_bytes(&self, bytes: u64) {
        let mut budget = self.budget.lock();
        budget.bytes = bytes;
        budget.divide();
    }

    pub(crate) fn add(&self, journal: &Arc<Shared>) {
        let mut budget = self.budget.lock();
        budget.journals.push(Arc::downgrade(journal));
        budget.divide();
    }

    pub(crate) fn remove(&self, journal: &Arc<Shared>) {
        let mut budget = self.budget.lock();
        budget.journals.retain(|it| it.as_ptr() != Arc::as_ptr(journal));
        budget.divide();
    }
}

impl MemoryBudget {
    fn divide(&self) {
        let count = self.journals.len();
        for journal in self.journals.iter().filter_map(Weak::upgrade) {
            limit(&journal, self.bytes / count as u64, count);
        }
    }
}

/// The size of a sharing journal's first file.
pub(crate) fn first_file_bytes(options: &Options) -> u64 {
    unless_chosen(options, |it| it.first_file_bytes, FIRST_FILE_BYTES)
}

/// A setting, lowered to `allowed` if it has its default. What a program has chosen takes effect.
fn unless_chosen(options: &Options, setting: fn(&Options) -> u64, allowed: u64) -> u64 {
    let value = setting(options);
    if value == setting(&Options::default()) { value.min(allowed) } else { value }
}

/// Fits one of `count` journals into `bytes`: half for recent records, a quarter for read buffers, and an eighth each for the
/// index of sealed files and that of the active one. As much again may be unflushed, which a container counts too.
fn limit(journal: &Shared, bytes: u64, count: usize) {
    let (options, most) = (&journal.options, CacheLimits::default());
    journal.handles.set_limits(CacheLimits {
        open_files: (OPEN_FILES_MAX / count).max(1),
        row_bytes: most.row_bytes.min(mem(bytes / 8)),
        buffers: most.buffers.min(mem(bytes / 4) / HUGE_PAGE),
    });
    let file_bytes = block_ceil(bytes / 4).max(FILE_BYTES_MIN);
    let tail_bytes = (bytes / 2).max(BACKLOG_BYTES_MIN);
    let unflushed_bytes = bytes.max(UNFLUSHED_BYTES_MIN);
    let mut writer = journal.writer.lock();
    writer.supply.file_bytes = unless_chosen(options, |it| it.file_bytes, file_bytes);
    writer.tail.set_bytes_max(unless_chosen(options, |it| it.tail_cache_bytes, tail_bytes));
    writer.lag.unflushed_bytes_max =
        unless_chosen(options, |it| it.unflushed_bytes_max, unflushed_bytes);
    // Their index is in memory.
    writer.lag.unsealed_files_max = mem(bytes / FILE_BYTES_MIN).clamp(2, UNSEALED_FILES_MAX);
    writer.evict();
    writer.publish();
    let has_evicted = !writer.tail.evicted.is_empty();
    drop(writer);
    if has_evicted {
        journal.seal.notify_one();
    }
}
