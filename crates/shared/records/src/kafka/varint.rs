//! Reads numbers of variable length, as records and the messages of the protocol have them.

/// Reads an unsigned variable-length integer of at most `bytes_max` bytes: value and bytes taken.
/// `None` when it does not end in time, or does not fit 64 bits.
#[must_use]
#[inline]
pub fn read_varint(bytes: &[u8], bytes_max: usize) -> Option<(u64, usize)> {
    let mut value = 0u64;
    for (index, &byte) in bytes.iter().take(bytes_max).enumerate() {
        let part = u64::from(byte & 0x7f);
        let shift = 7 * u32::try_from(index).ok()?;
        let placed = part.checked_shl(shift)?;
        if placed >> shift != part {
            return None;
        }
        value |= placed;
        if byte & 0x80 == 0 {
            return Some((value, index + 1));
        }
    }
    None
}
