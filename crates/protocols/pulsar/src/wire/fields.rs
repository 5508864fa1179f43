//! Counts what protobuf holds without decoding it: two bytes may become a structure of eighty.

use bytes::Buf as _;
use prost::encoding::{WireType, decode_key, decode_varint};

/// Levels that are looked into: as many as the decoder takes, since an id can hold the id of its first chunk.
const DEPTH_MAX: usize = 100;

/// The texts and messages in `bytes`, at all levels; it stops counting behind `max`. It knows no types, so a text that
/// happens to look like a message may count as several.
pub(crate) fn count_parts(bytes: &[u8], max: usize) -> usize {
    let mut count = 0;
    // What is malformed fails the decoder at the same place.
    let _ = walk(bytes, DEPTH_MAX, &mut count, max);
    count
}

/// The texts and messages at the first level of `bytes`, likewise.
pub(crate) fn count_outer_parts(bytes: &[u8], max: usize) -> usize {
    let mut count = 0;
    let _ = walk(bytes, 1, &mut count, max);
    count
}

fn walk(mut bytes: &[u8], depth: usize, count: &mut usize, max: usize) -> Option<()> {
    while depth > 0 && bytes.has_remaining() && *count <= max {
        let (_, wire_type) = decode_key(&mut bytes).ok()?;
        match wire_type {
            WireType::Varint => drop(decode_varint(&mut bytes).ok()?),
            WireType::SixtyFourBit => bytes = bytes.get(8..)?,
            WireType::ThirtyTwoBit => bytes = bytes.get(4..)?,
            // The decoder passes over a group, and goes on behind it.
            WireType::StartGroup | WireType::EndGroup => {}
            WireType::LengthDelimited => {
                let length = usize::try_from(decode_varint(&mut bytes).ok()?).ok()?;
                let (inner, rest) = bytes.split_at_checked(length)?;
                *count += 1;
                let _ = walk(inner, depth - 1, count, max);
                bytes = rest;
            }
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_count_at_each_level_and_behind_groups() {
        let inner = b"\x08\x01\x7b\x7c\x1a\x00\x1a\x00\x1a\x01\xff";
        let outer = [b"\x52\x0b", &inner[..]].concat();
        assert_eq!((count_parts(&outer, 9), count_outer_parts(&outer, 9)), (4, 1));
        assert_eq!(count_parts(&outer, 1), 2);
    }
}
