//! The write buffer's memory: block-aligned chunks. One writer, the `Pen`, fills a chunk from front to back while any
//! number of readers slice the part already written. A chunk is either memory that we allocated or a window of a mapped
//! file (`mapping`); readers and the pen treat both alike.
//!
//! Knows nothing of frames, files or flushes.
//!
//! INVARIANT(PUBLISHED): bytes below `published` never change while anything other than the pen holds the chunk. Only
//! the pen accesses bytes at or above it. Hence a shared slice below the mark never overlaps the pen's writes above it.
#![expect(unsafe_code, reason = "readers slice below a mark that one writer moves up")]

use std::ops::Range;
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use crate::memory::huge_page::{HUGE_PAGE, HugePage};
use crate::memory::mapping::Mapping;

/// Bytes of a chunk. Its memory is a huge page, unless it is mapped.
pub(crate) const CHUNK: usize = HUGE_PAGE;
/// The alignment that direct writes require.
const ALIGN: usize = 4096;

/// Memory that mirrors one aligned region of a file.
pub(crate) struct Chunk {
    memory: NonNull<u8>,
    bytes: usize,
    published: AtomicUsize,
    /// The mapping that the chunk is a window of, and its offset there; `None` if the chunk owns its memory.
    mapping: Option<(Arc<Mapping>, usize)>,
    /// The memory that an unmapped chunk owns. It is freed with the chunk.
    _own: Option<HugePage>,
}

// SAFETY: the memory is owned, directly or through the mapping. By INVARIANT(PUBLISHED), every shared access is either
// a read of bytes that no longer change or the single pen's write of bytes that no thread reads. The mark is stored
// with Release after the bytes and loaded with Acquire before them.
unsafe impl Send for Chunk {}
// SAFETY: as above.
unsafe impl Sync for Chunk {}

/// The only handle that can write to a chunk. Each chunk has one, and it is not `Clone`.
pub(crate) struct Pen {
    chunk: Arc<Chunk>,
    filled: usize,
}

impl Chunk {
    /// The bytes of `range`.
    ///
    /// # Panics
    /// When `range` extends past the published bytes. That is a bug in the caller; input cannot cause it.
    pub(crate) fn bytes(&self, range: Range<usize>) -> &[u8] {
        let published = self.published.load(Ordering::Acquire);
        assert!(
            range.start <= range.end && range.end <= published,
            "bytes {range:?} are not within the {published} published"
        );
        // SAFETY: the range lies inside the memory (published <= self.bytes) and below the mark,
        // so by INVARIANT(PUBLISHED) its bytes are initialised and do not change while `self` is
        // borrowed.
        unsafe {
            std::slice::from_raw_parts(
                self.memory.as_ptr().add(range.start),
                range.end - range.start,
            )
        }
    }

    /// Whether the chunk is part of a mapped file, so that the kernel may reload its bytes from the device at any time.
    pub(crate) fn is_mapped(&self) -> bool {
        self.mapping.is_some()
    }

    /// Whether the pages were released. Reading them would fault each one in again, which is slower than reading the
    /// file.
    pub(crate) fn is_let_go(&self) -> bool {
        self.mapping.as_ref().is_some_and(|(mapping, at)| mapping.has_let_go(at + self.bytes))
    }

    /// All bytes that are published now, without a copy.
    pub(crate) fn share_published(self: &Arc<Self>) -> Bytes {
        self.share(0..self.published.load(Ordering::Acquire))
    }

    /// The bytes of `range` without a copy; they keep the chunk alive.
    pub(crate) fn share(self: &Arc<Self>, range: Range<usize>) -> Bytes {
        struct Slice(Arc<Chunk>, Range<usize>);
        impl AsRef<[u8]> for Slice {
            fn as_ref(&self) -> &[u8] {
                self.0.bytes(self.1.clone())
            }
        }
        Bytes::from_owner(Slice(Arc::clone(self), range))
    }
}

impl Pen {
    /// A pen on a fresh chunk.
    pub(crate) fn new() -> Pen {
        Pen::owning(HugePage::new())
    }

    /// [`Pen::new`] for a file of `bytes`. For a small one, only the pages that are written take memory.
    pub(crate) fn for_file(bytes: u64) -> Pen {
        if bytes < CHUNK as u64 { Pen::owning(HugePage::of_small_pages()) } else { Pen::new() }
    }

    fn owning(own: HugePage) -> Pen {
        let published = AtomicUsize::new(0);
        let memory = own.start();
        let chunk = Chunk { memory, bytes: CHUNK, published, mapping: None, _own: Some(own) };
        Pen { chunk: Arc::new(chunk), filled: 0 }
    }

    /// A pen on the next window of a mapped file; `None` after the last one. The first `skip` bytes, which are in the
    /// file already, count as written.
    pub(crate) fn on(mapping: &Arc<Mapping>, skip: usize) -> Option<Pen> {
        let (memory, at, bytes) = mapping.next_window(CHUNK)?;
        let filled = skip.min(bytes);
        let published = AtomicUsize::new(filled);
        let mapping = Some((Arc::clone(mapping), at));
        let chunk = Chunk { memory, bytes, published, mapping, _own: None };
        Some(Pen { chunk: Arc::new(chunk), filled })
    }

    /// A pen that reuses `chunk`, which saves the page faults of fresh memory. `None` if the chunk is still shared, or
    /// is mapped.
    pub(crate) fn reuse(mut chunk: Arc<Chunk>) -> Option<Pen> {
        let own = Arc::get_mut(&mut chunk)?;
        if own.is_mapped() {
            return None;
        }
        *own.published.get_mut() = 0;
        Some(Pen { chunk, filled: 0 })
    }

    pub(crate) fn chunk(&self) -> &Arc<Chunk> {
        &self.chunk
    }

    /// Bytes that still fit.
    pub(crate) fn room(&self) -> usize {
        self.chunk.bytes - self.filled
    }

    /// Appends `bytes` to the chunk and publishes them.
    ///
    /// # Panics
    /// When they do not fit.
    pub(crate) fn write(&mut self, bytes: &[u8]) {
        self.copy(0, bytes);
        self.publish(bytes.len());
    }

    /// Appends `head`, `body` and `zeros` zero bytes, and publishes them together. The head is copied last, so if the
    /// process is killed, a mapped file that contains the head also contains the body.
    ///
    /// # Panics
    /// When they do not fit.
    pub(crate) fn write_frame(&mut self, head: &[u8], body: &[u8], zeros: usize) {
        const ZEROS: [u8; 8] = [0; 8];
        self.copy(head.len(), body);
        self.copy(head.len() + body.len(), &ZEROS[..zeros]);
        std::sync::atomic::fence(Ordering::Release);
        self.copy(0, head);
        self.publish(head.len() + body.len() + zeros);
    }

    /// Copies `bytes` to the position `ahead` bytes past the published mark.
    fn copy(&mut self, ahead: usize, bytes: &[u8]) {
        let room = self.room();
        assert!(ahead + bytes.len() <= room, "{ahead} + {} bytes into {room}", bytes.len());
        // SAFETY: source and target are valid for `bytes.len()` bytes, checked above; the target
        // lies at or above the published mark, which only this pen (held `&mut`) touches, so it
        // overlaps no slice handed out, the source included.
        unsafe {
            let target = self.chunk.memory.as_ptr().add(self.filled + ahead);
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), target, bytes.len());
        }
    }

    fn publish(&mut self, bytes: usize) {
        self.filled += bytes;
        self.chunk.published.store(self.filled, Ordering::Release);
        if let Some((mapping, at)) = &self.chunk.mapping {
            mapping.set_written(at + self.filled);
        }
    }
}

/// One block of aligned memory.
#[repr(align(4096))]
pub(crate) struct Block(pub(crate) [u8; ALIGN]);

/// A block that begins with `bytes` and ends with zeros: the last, partly filled block of a write.
pub(crate) fn padded_block(bytes: &[u8]) -> Bytes {
    let mut memory: Vec<u8> = Vec::with_capacity(2 * ALIGN);
    let start = memory.as_ptr().addr().wrapping_neg() % ALIGN;
    memory.resize(start, 0);
    memory.extend_from_slice(bytes);
    memory.resize(start + ALIGN, 0);
    Bytes::from(memory).slice(start..)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Small enough for Miri: readers check every byte below the mark while the pen moves it.
    #[test]
    fn readers_see_only_finished_bytes() {
        let mut pen = Pen::new();
        let chunk = Arc::clone(pen.chunk());
        let reader = std::thread::spawn(move || {
            loop {
                let published = chunk.published.load(Ordering::Acquire);
                assert!(chunk.bytes(0..published).iter().all(|byte| *byte == 7));
                if published >= 256 {
                    return chunk.share(128..256);
                }
                std::thread::yield_now();
            }
        });
        for _ in 0..32 {
            pen.write(&[7; 8]);
        }
        assert_eq!(reader.join().unwrap(), vec![7; 128]);
    }

    #[test]
    fn a_chunk_is_reused_only_when_nobody_reads_it() {
        let mut pen = Pen::new();
        pen.write(b"held");
        let held = pen.chunk().share(0..4);
        let Pen { chunk, .. } = pen;
        assert!(Pen::reuse(Arc::clone(&chunk)).is_none());
        assert_eq!(held, "held");
        drop(held);
        let mut pen = Pen::reuse(chunk).unwrap();
        pen.write(b"next");
        assert_eq!(pen.chunk().bytes(0..4), b"next");
    }

    #[test]
    #[should_panic(expected = "not within")]
    fn unpublished_bytes_cannot_be_had() {
        let _ = Pen::new().chunk().bytes(0..1);
    }
}
