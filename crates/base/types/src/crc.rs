//! CRC32C on the path of a record. This module has fast paths for short input and for processors with AVX-512, and uses the `crc32c` crate for the rest.
#![cfg_attr(
    target_arch = "x86_64",
    expect(unsafe_code, reason = "instructions of the processor, after it was asked for them")
)]

/// The CRC32C of `bytes`.
#[inline]
#[must_use]
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc32c_append(0, bytes)
}

/// The CRC32C of `bytes` behind others whose sum is `crc`.
#[inline]
#[must_use]
pub fn crc32c_append(crc: u32, bytes: &[u8]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("sse4.2") && is_x86_feature_detected!("pclmulqdq") {
        if bytes.len() >= wide::BYTES_MIN
            && is_x86_feature_detected!("avx512f")
            && is_x86_feature_detected!("vpclmulqdq")
        {
            // SAFETY: the processor has the instructions.
            return unsafe { wide::crc32c(crc, bytes) };
        }
        if bytes.len() <= short::BYTES_MAX {
            // SAFETY: the same.
            return unsafe { short::crc32c(crc, bytes) };
        }
    }
    crc32c::crc32c_append(crc, bytes)
}

/// Folds the input onto its last 64 bytes: multiplying by a power of x moves bytes forward without changing the sum.
#[cfg(target_arch = "x86_64")]
mod wide {
    use std::arch::x86_64::{
        __m512i, _mm512_clmulepi64_epi128, _mm512_maskz_set1_epi32, _mm512_set4_epi64,
        _mm512_xor_si512,
    };
    use std::mem::transmute;

    use super::short::{self, shift_by};

    /// PERF: below this size, the last steps take longer than the folding saves.
    pub(super) const BYTES_MIN: usize = 1 << 10;

    #[target_feature(enable = "avx512f,vpclmulqdq,sse4.2,pclmulqdq")]
    pub(super) fn crc32c(crc: u32, bytes: &[u8]) -> u32 {
        let (vectors, rest) = bytes.as_chunks::<64>();
        // Four vectors are folded at once, because each product takes several cycles.
        let (blocks, vectors) = vectors.as_chunks::<4>();
        let Some(([a, b, c, d], blocks)) = blocks.split_first() else {
            return short::crc32c(crc, bytes);
        };
        let first = _mm512_xor_si512(load(a), _mm512_maskz_set1_epi32(1, (!crc).cast_signed()));
        let mut sums = (first, load(b), load(c), load(d));
        for [a, b, c, d] in blocks {
            sums.0 = fold::<32>(sums.0, load(a));
            sums.1 = fold::<32>(sums.1, load(b));
            sums.2 = fold::<32>(sums.2, load(c));
            sums.3 = fold::<32>(sums.3, load(d));
        }
        let mut sum = fold::<16>(fold::<8>(sums.0, sums.1), fold::<8>(sums.2, sums.3));
        for vector in vectors {
            sum = fold::<8>(sum, load(vector));
        }
        // SAFETY: both types have 64 bytes, and any bits are valid in them.
        let folded: [u8; 64] = unsafe { transmute(sum) };
        short::crc32c(short::crc32c(u32::MAX, &folded), rest)
    }

    #[inline]
    fn load(bytes: &[u8; 64]) -> __m512i {
        // SAFETY: both types have 64 bytes, and any bits are valid in them.
        unsafe { transmute(*bytes) }
    }

    /// Adds `earlier` to the vector that is `WORDS` of eight bytes behind it.
    #[inline]
    #[target_feature(enable = "avx512f,vpclmulqdq")]
    fn fold<const WORDS: usize>(earlier: __m512i, later: __m512i) -> __m512i {
        let low = const { shift_by(WORDS + 1).cast_signed() };
        let high = const { shift_by(WORDS).cast_signed() };
        let factors = _mm512_set4_epi64(high, low, high, low);
        let of_low = _mm512_clmulepi64_epi128::<0x00>(earlier, factors);
        let of_high = _mm512_clmulepi64_epi128::<0x11>(earlier, factors);
        _mm512_xor_si512(_mm512_xor_si512(of_low, of_high), later)
    }
}

#[cfg(target_arch = "x86_64")]
mod short {
    use std::arch::x86_64::{
        _mm_clmulepi64_si128, _mm_crc32_u8, _mm_crc32_u32, _mm_crc32_u64, _mm_cvtsi64_si128,
        _mm_cvtsi128_si64,
    };

    /// PERF: up to this size, the crate spends most instructions on its setup, and its tables are rarely in the CPU cache.
    pub(super) const BYTES_MAX: usize = 4 << 10;

    /// Words of eight bytes in a part. The processor computes the sums of three parts at once.
    const PART_WORDS: usize = 14;

    /// With reversed bits, as in the sum.
    const POLYNOMIAL: u64 = 0x82f6_3b78;

    #[target_feature(enable = "sse4.2,pclmulqdq")]
    pub(super) fn crc32c(crc: u32, bytes: &[u8]) -> u32 {
        let add = |sum, word: &[u8; 8]| _mm_crc32_u64(sum, u64::from_le_bytes(*word));
        let (words, rest) = bytes.as_chunks::<8>();
        let (blocks, words) = words.as_chunks::<{ 3 * PART_WORDS }>();
        let mut sum = u64::from(!crc);
        for block in blocks {
            let (mut second, mut third) = (0, 0);
            for index in 0..PART_WORDS {
                sum = add(sum, &block[index]);
                second = add(second, &block[PART_WORDS + index]);
                third = add(third, &block[2 * PART_WORDS + index]);
            }
            let shifted = multiply(sum, const { shift_by(2 * PART_WORDS) })
                ^ multiply(second, const { shift_by(PART_WORDS) });
            sum = _mm_crc32_u64(0, shifted) ^ third;
        }
        let sum = u32::try_from(words.iter().fold(sum, add)).expect("the upper half is zero");
        let (halves, rest) = rest.as_chunks::<4>();
        let sum = halves.iter().fold(sum, |sum, it| _mm_crc32_u32(sum, u32::from_le_bytes(*it)));
        !rest.iter().fold(sum, |sum, byte| _mm_crc32_u8(sum, *byte))
    }

    /// The product of two polynomials of 32 bits.
    #[target_feature(enable = "pclmulqdq")]
    fn multiply(left: u64, right: u64) -> u64 {
        let widen = |factor: u64| _mm_cvtsi64_si128(factor.cast_signed());
        _mm_cvtsi128_si64(_mm_clmulepi64_si128::<0>(widen(left), widen(right))).cast_unsigned()
    }

    /// The factor that changes a sum as `words` of zeros would: a power of x, modulo the polynomial. Multiplying and
    /// reducing add 33 to its exponent.
    pub(super) const fn shift_by(words: usize) -> u64 {
        let (mut power, mut exponent) = (1 << 31, 33);
        while exponent < 64 * words {
            power = (power >> 1) ^ ((power & 1) * POLYNOMIAL);
            exponent += 1;
        }
        power
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_length_and_alignment_has_the_sum_of_the_crate() {
        let noise = |at: u32| crc32c::crc32c(&at.to_le_bytes()).to_le_bytes()[0];
        let bytes: Vec<u8> = (0..4_200).map(noise).collect();
        for from in 0..8 {
            for until in from..bytes.len() {
                let bytes = &bytes[from..until];
                assert_eq!(super::crc32c(bytes), crc32c::crc32c(bytes), "{from}..{until}");
                let crc = crc32c::crc32c(&until.to_le_bytes());
                assert_eq!(super::crc32c_append(crc, bytes), crc32c::crc32c_append(crc, bytes));
            }
        }
        assert_eq!(super::crc32c(b"123456789"), 0xe306_9283);
    }
}
