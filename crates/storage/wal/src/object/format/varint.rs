//! Variable-length integers: seven bits in each byte, lowest first.

pub(crate) use thetis_types::varint::{unzigzag, write_varint as put, zigzag};

use super::{Flaw, corrupt};

/// The maximum length of a varint.
pub(crate) const VARINT_MAX: usize = 10;

/// Decodes a varint and removes it from the front of `bytes`.
///
/// # Errors
/// `Incomplete` if the bytes end too early, `Corrupt` if the encoding is invalid.
pub(crate) fn take(bytes: &mut &[u8]) -> Result<u64, Flaw> {
    let mut value = 0;
    for (index, byte) in bytes.iter().take(VARINT_MAX).enumerate() {
        let bits = u64::from(byte & 0x7f);
        value |= bits << (7 * index);
        if byte & 0x80 == 0 {
            let is_too_long = *byte == 0 && index > 0;
            if is_too_long || (index + 1 == VARINT_MAX && bits > 1) {
                return corrupt(0, "a number is not written in its shortest form");
            }
            *bytes = &bytes[index + 1..];
            return Ok(value);
        }
    }
    match bytes.len() {
        VARINT_MAX.. => corrupt(0, "a number does not end"),
        _ => Err(Flaw::Incomplete { missing: 1 }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_read_back_and_have_one_form() {
        for value in [0, 1, 127, 128, 300, 1 << 35, u64::MAX - 1, u64::MAX] {
            let mut out = Vec::new();
            put(&mut out, value);
            let mut bytes = &out[..];
            assert_eq!(take(&mut bytes), Ok(value));
            assert!(bytes.is_empty());
            let short = &out[..out.len() - 1];
            assert_eq!(take(&mut &short[..]), Err(Flaw::Incomplete { missing: 1 }));
        }
        for wrong in
            [&[0x80, 0][..], &[0xff; 10], &[0xff, 255, 255, 255, 255, 255, 255, 255, 255, 2]]
        {
            assert!(matches!(take(&mut &wrong[..]), Err(Flaw::Corrupt { .. })), "{wrong:?}");
        }
    }

    #[test]
    fn differences_read_back() {
        for value in [0, -1, 1, 63, -64, i64::MIN, i64::MAX] {
            assert_eq!(unzigzag(zigzag(value)), value);
        }
        assert_eq!([0, -1, 1, -2].map(zigzag), [0, 1, 2, 3]);
    }
}
