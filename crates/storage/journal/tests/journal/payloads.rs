//! Payloads that are made by copying, since the tests are not optimised.

use std::ops::RangeInclusive;

use bytes::Bytes;

/// `len` bytes that count through `values` again and again, without the first `skipped`.
pub(crate) fn counting(values: RangeInclusive<u8>, skipped: u64, len: u64) -> Bytes {
    let period = Vec::from_iter(values);
    let [skipped, len] = [skipped, len].map(|it| usize::try_from(it).unwrap());
    let start = skipped % period.len();
    Bytes::from(period.repeat((start + len).div_ceil(period.len()))).slice(start..start + len)
}
