//! The plan of one regrouping, and its encoding for other replicas (`docs/design/regrouping.md`). The same plan and the
//! same sources give the same files, byte for byte.

use std::collections::BTreeMap;

use thetis_types::{Offset, StreamId, map_of};

use crate::format::file::TEMPORARY;
use crate::space::regroup_policy::BATCH_FILES_MAX;

/// Sequence numbers that are set aside for the files of one plan.
pub(crate) const SEQUENCES: u64 = 4 * BATCH_FILES_MAX as u64;

/// The part of an unfinished file's name that precedes [`TEMPORARY`].
const UNFINISHED: &str = ".regrouped";

#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Plan {
    /// The id and the sequence number of the first new file. Each further one adds 1 to both.
    pub(crate) first_id: u64,
    pub(crate) first_sequence: u64,
    /// Bytes of frames after which the next file begins.
    pub(crate) file_bytes: u64,
    /// The sequence numbers and ids of the files that are copied, oldest first.
    pub(crate) sources: Vec<(u64, u64)>,
    /// For each stream, the entries that end after this offset are copied.
    pub(crate) starts: BTreeMap<StreamId, Offset>,
}

impl Plan {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let count = self.sources.len() as u64;
        let head = [(self.first_id, self.first_sequence), (self.file_bytes, count)];
        let starts = self.starts.iter().map(|(stream, start)| (stream.0, start.0));
        let pairs = head.into_iter().chain(self.sources.iter().copied()).chain(starts);
        pairs.flat_map(|(one, other)| [one, other]).flat_map(u64::to_le_bytes).collect()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Plan> {
        let (words, []) = bytes.as_chunks::<8>() else { return None };
        let (pairs, []) = words.as_chunks::<2>() else { return None };
        let mut pairs = pairs.iter().map(|pair| pair.map(u64::from_le_bytes).into());
        let ((first_id, first_sequence), (file_bytes, count)) = (pairs.next()?, pairs.next()?);
        let count = usize::try_from(count).ok().filter(|it| *it <= BATCH_FILES_MAX)?;
        let sources: Vec<(u64, u64)> = pairs.by_ref().take(count).collect();
        let starts = map_of(pairs.map(|(stream, start)| (StreamId(stream), Offset(start))));
        let is_valid = sources.len() == count && first_sequence.checked_add(SEQUENCES).is_some();
        is_valid.then_some(Plan { first_id, first_sequence, file_bytes, sources, starts })
    }
}

/// The name of the new file with this id until it is published.
pub(crate) fn unfinished_name(id: u64) -> String {
    format!("{id:016x}{UNFINISHED}{TEMPORARY}")
}

/// Whether a regrouping writes the file of this name. Each replica makes its own, and nothing reads it.
#[must_use]
pub fn is_being_regrouped(name: &str) -> bool {
    name.strip_suffix(TEMPORARY).is_some_and(|rest| rest.ends_with(UNFINISHED))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_has_the_bytes_of_the_example() {
        let starts = BTreeMap::from([(StreamId(6), Offset(7))]);
        let plan =
            Plan { first_id: 1, first_sequence: 2, file_bytes: 3, sources: vec![(4, 5)], starts };
        let bytes = [1_u64, 2, 3, 1, 4, 5, 6, 7].map(u64::to_le_bytes).concat();
        assert_eq!(plan.encode(), bytes);
        assert_eq!(Plan::decode(&bytes), Some(plan));
        for len in (0..bytes.len()).filter(|it| *it != 48) {
            assert_eq!(Plan::decode(&bytes[..len]), None, "{len} bytes");
        }
    }
}
