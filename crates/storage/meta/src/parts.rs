//! State that may be too large for one value. Its first part is at a key, and the others at that key followed by 1, 2 and
//! so on. The parts are not written atomically, so each must be usable alone.

use bytes::Bytes;

use crate::{Key, MetaError, MetaStore, Write};

/// Reads the parts after the first.
///
/// # Errors
/// Metadata failed.
pub fn read_further(meta: &dyn MetaStore, key: &Key) -> Result<Vec<Bytes>, MetaError> {
    let mut parts = Vec::new();
    while let Some(part) = meta.get(&key.clone().number(parts.len() as u64 + 1))? {
        parts.push(part.value);
    }
    Ok(parts)
}

/// The writes that replace the parts after the first, of which there were at most `before`.
#[must_use]
pub fn replace_further(key: &Key, parts: Vec<Bytes>, before: usize) -> Vec<Write> {
    let key_of = |index: usize| key.clone().number(index as u64 + 1);
    // The last one first, so that a crash leaves no gap, and loses nothing that has moved to a later part.
    let deletes = (parts.len()..before).rev().map(|index| Write::delete(key_of(index)));
    let puts = parts.into_iter().enumerate().map(|(index, part)| Write::put(key_of(index), part));
    puts.rev().chain(deletes).collect()
}
