//! The integers and byte strings of Avro's binary encoding, from which container files are built too.

use crate::ValueError;

/// Bytes of the longest integer.
const LONG_BYTES_MAX: usize = 10;

/// Set in all bytes of an integer but the last.
const MORE: u8 = 0x80;

/// Appends an `int` or a `long`.
pub fn write_long(out: &mut Vec<u8>, value: i64) {
    let mut rest = ((value << 1) ^ (value >> 63)).cast_unsigned();
    while rest >= u64::from(MORE) {
        out.push(rest.to_le_bytes()[0] | MORE);
        rest >>= 7;
    }
    out.push(rest.to_le_bytes()[0]);
}

/// Appends a length, a count or an index.
pub(super) fn write_count(out: &mut Vec<u8>, count: usize) {
    write_long(out, i64::try_from(count).expect("lengths in memory fit an isize"));
}

/// Appends `bytes` or a `string`.
pub fn write_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    write_count(out, bytes.len());
    out.extend_from_slice(bytes);
}

/// Reads an `int` or a `long`, and advances past it.
///
/// # Errors
/// It is cut off, or has more than 64 bits.
#[inline]
pub fn read_long(input: &mut &[u8]) -> Result<i64, ValueError> {
    let mut zigzag = 0_u64;
    let mut count = 0;
    while let [byte, rest @ ..] = *input {
        *input = rest;
        if count == LONG_BYTES_MAX - 1 && *byte > 1 {
            return Err(ValueError("an integer has more than 64 bits".to_owned()));
        }
        zigzag |= u64::from(byte & !MORE) << (7 * count);
        if *byte < MORE {
            return Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
        }
        count += 1;
    }
    Err(cut_off())
}

/// Reads `bytes` or a `string`, and advances past it.
///
/// # Errors
/// It is cut off, or its length is negative.
#[inline]
pub fn read_bytes<'a>(input: &mut &'a [u8]) -> Result<&'a [u8], ValueError> {
    let length = read_long(input)?;
    let length = length.try_into().map_err(|_| ValueError(format!("{length} is not a length")))?;
    read_fixed(input, length)
}

#[inline]
pub(super) fn read_fixed<'a>(input: &mut &'a [u8], length: usize) -> Result<&'a [u8], ValueError> {
    input.split_off(..length).ok_or_else(cut_off)
}

#[inline]
pub(super) fn read_array<const N: usize>(input: &mut &[u8]) -> Result<[u8; N], ValueError> {
    let (bytes, rest) = input.split_first_chunk().ok_or_else(cut_off)?;
    *input = rest;
    Ok(*bytes)
}

#[cold]
fn cut_off() -> ValueError {
    ValueError("the payload ends too early".to_owned())
}
