//! The quick way to expand the usual batch of LZ4 or zstd: in one call, with a decoder and a buffer that the thread keeps.
//! Reports no errors; whatever is large, unusual or malformed is left to the streaming decoders.

use std::cell::RefCell;

use bytes::Bytes;
use zstd::bulk::Decompressor;

use super::Codec;

/// The most that a batch may expand to here. A thread's buffer takes memory only as far as it was used.
const BYTES_MAX: usize = 1 << 20;

/// How the LZ4 frames of Java's client and of librdkafka begin: independent blocks of up to 64 KiB, without checksums.
const LZ4_HEADER: [u8; 7] = [0x04, 0x22, 0x4d, 0x18, 0x60, 0x40, 0x82];
const LZ4_BLOCK_BYTES_MAX: usize = 64 << 10;
/// The bit in the length of a block which says that it is not compressed.
const LZ4_STORED: u32 = 1 << 31;

#[derive(Default)]
struct Kept {
    buffer: Vec<u8>,
    zstd: Option<Decompressor<'static>>,
}

thread_local! {
    static KEPT: RefCell<Kept> = RefCell::default();
}

pub(super) fn decompress(codec: Codec, body: &[u8], bytes_max: usize) -> Option<Bytes> {
    let expand = match codec {
        Codec::Lz4 => Kept::lz4,
        Codec::Zstd => Kept::zstd,
        Codec::None | Codec::Gzip | Codec::Snappy => return None,
    };
    let expanded = KEPT.try_with(|kept| {
        let kept = &mut *kept.borrow_mut();
        if kept.buffer.is_empty() {
            kept.buffer = vec![0; BYTES_MAX];
        }
        let bytes = expand(kept, body).filter(|bytes| (1..=bytes_max).contains(bytes))?;
        Some(Bytes::copy_from_slice(&kept.buffer[..bytes]))
    });
    expanded.ok()?
}

/// Each returns how many bytes it has put into the buffer.
impl Kept {
    fn zstd(&mut self, body: &[u8]) -> Option<usize> {
        self.zstd.get_or_insert_default().decompress_to_buffer(body, &mut self.buffer[..]).ok()
    }

    fn lz4(&mut self, body: &[u8]) -> Option<usize> {
        let (mut rest, mut bytes) = (body.strip_prefix(&LZ4_HEADER)?, 0);
        loop {
            let (length, blocks) = rest.split_first_chunk()?;
            let length = u32::from_le_bytes(*length);
            if length == 0 {
                return blocks.is_empty().then_some(bytes);
            }
            let (block, next) = blocks.split_at_checked((length & !LZ4_STORED) as usize)?;
            let room = self.buffer.get_mut(bytes..bytes + LZ4_BLOCK_BYTES_MAX)?;
            let stored = room.get_mut(..block.len()).filter(|it| !it.is_empty())?;
            bytes += if length & LZ4_STORED == 0 {
                lz4_flex::block::decompress_into(block, room).ok().filter(|it| *it > 0)?
            } else {
                stored.copy_from_slice(block);
                block.len()
            };
            rest = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{bounded, compress};
    use super::*;

    /// Text that compresses, and then noise that does not.
    fn records(bytes: usize) -> Bytes {
        let noise = |at: usize| crc32c::crc32c(&at.to_le_bytes()).to_le_bytes()[at % 3];
        (0..bytes)
            .map(|at| if at < bytes / 2 { b"record"[at % 6] } else { noise(at * at) })
            .collect()
    }

    #[test]
    fn usual_batches_are_expanded_here_and_large_ones_are_not() {
        for codec in [Codec::Lz4, Codec::Zstd] {
            for bytes in [300_000, 1, 1_000, 64 << 10] {
                let body = compress(codec, None, records(bytes)).unwrap();
                assert_eq!(
                    decompress(codec, &body, bytes),
                    Some(records(bytes)),
                    "{codec:?} {bytes}"
                );
                assert_eq!(decompress(codec, &body, bytes - 1), None);
                assert_eq!(decompress(codec, &body[..body.len() - 1], bytes), None);
            }
            let large = compress(codec, None, records(BYTES_MAX + 1)).unwrap();
            assert_eq!(decompress(codec, &large, usize::MAX), None);
        }
    }

    /// Above all, it gives no bytes of the batch before.
    #[test]
    fn a_changed_lz4_frame_gives_nothing_or_the_same_as_the_streaming_decoder() {
        let body = compress(Codec::Lz4, None, records(400)).unwrap();
        for (at, bit) in (0..body.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
            let mut body = body.to_vec();
            body[at] ^= 1 << bit;
            if let Some(quick) = decompress(Codec::Lz4, &body, BYTES_MAX) {
                let decoder = lz4_flex::frame::FrameDecoder::new(&body[..]);
                assert_eq!(bounded(decoder, Codec::Lz4, BYTES_MAX).ok(), Some(quick));
            }
        }
    }
}
