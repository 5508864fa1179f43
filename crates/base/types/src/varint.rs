//! Writes integers of variable length (seven bits in each byte, lowest first), and maps signed ones to unsigned ones. Each format
//! reads them itself, because the formats differ in which encodings they accept.

use bytes::BufMut;

/// Appends `value` in its shortest form.
#[inline]
pub fn write_varint(out: &mut impl BufMut, mut value: u64) {
    while value >= 0x80 {
        out.put_u8(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    out.put_u8(value.to_le_bytes()[0]);
}

/// Zigzag encoding: maps signed values of small magnitude to small unsigned values.
#[inline]
#[must_use]
pub fn zigzag(value: i64) -> u64 {
    (value.cast_unsigned() << 1) ^ (value >> 63).cast_unsigned()
}

/// The inverse of [`zigzag`].
#[inline]
#[must_use]
pub fn unzigzag(value: u64) -> i64 {
    (value >> 1).cast_signed() ^ -(value & 1).cast_signed()
}
