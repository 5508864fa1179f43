//! CRC32C for frames. This module has a fast path for short input, and uses the `crc32c` crate for the rest.
#![cfg_attr(
    target_arch = "x86_64",
    expect(unsafe_code, reason = "an instruction of the processor, after it was asked for it")
)]

/// PERF: up to this size, the setup of the general function takes longer than the checksum itself. It needs 35 ns for a
/// header and 100 bytes of payload, which is half the time of reading them back from memory.
#[cfg(target_arch = "x86_64")]
const SHORT_BYTES_MAX: usize = 512;

/// The CRC32C of `bytes`.
#[inline]
pub(crate) fn crc32c(bytes: &[u8]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if bytes.len() <= SHORT_BYTES_MAX && std::arch::is_x86_feature_detected!("sse4.2") {
        // SAFETY: the processor has the instruction.
        return unsafe { short(bytes) };
    }
    crc32c::crc32c(bytes)
}

/// Eight bytes at a time, one after the other.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "sse4.2")]
fn short(bytes: &[u8]) -> u32 {
    use std::arch::x86_64::{_mm_crc32_u8, _mm_crc32_u32, _mm_crc32_u64};

    let (words, rest) = bytes.as_chunks::<8>();
    let (halves, rest) = rest.as_chunks::<4>();
    let sum = words
        .iter()
        .fold(u64::from(u32::MAX), |sum, word| _mm_crc32_u64(sum, u64::from_le_bytes(*word)));
    let sum = u32::try_from(sum).expect("the upper half of the sum is zero");
    let sum = halves.iter().fold(sum, |sum, half| _mm_crc32_u32(sum, u32::from_le_bytes(*half)));
    !rest.iter().fold(sum, |sum, byte| _mm_crc32_u8(sum, *byte))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_short_way_gives_the_same() {
        let bytes: Vec<u8> = (0..600_u32).map(|at| at.wrapping_mul(31).to_le_bytes()[0]).collect();
        for from in 0..8 {
            for until in from..bytes.len() {
                let bytes = &bytes[from..until];
                assert_eq!(super::crc32c(bytes), crc32c::crc32c(bytes), "{from}..{until}");
            }
        }
        assert_eq!(super::crc32c(b"123456789"), 0xe306_9283);
    }
}
