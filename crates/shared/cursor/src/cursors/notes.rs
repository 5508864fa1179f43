//! What is kept with a cursor besides its place (docs/formats/cursor-log.md). The protocol decides what to note.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Bytes of memory for a property, besides its text.
const PROPERTY_BYTES: usize = 128;

/// What is kept with a cursor besides its place, for as long as the cursor exists.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct Notes {
    /// What clients and administrators say about the subscription.
    pub properties: BTreeMap<String, String>,
    /// Since when it is known to have no consumers, in milliseconds since 1970.
    pub idle_since_ms: Option<i64>,
    /// How entries were cut for its consumers.
    pub cutting: Cutting,
}

impl Notes {
    /// About how much memory they take.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.properties.iter().map(|(key, value)| PROPERTY_BYTES + key.len() + value.len()).sum()
    }
}

/// How a subscription has cut entries into parts. An acknowledgement names only the start of a part, and may come long after
/// the rules have changed. So a part that a consumer may have must never grow.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cutting {
    /// The size at which entries are cut now.
    pub bytes_max: u64,
    /// The smallest such size so far.
    pub smallest_bytes_max: u64,
    /// Entries below this offset may have been cut at another size.
    pub resized_until: u64,
    /// Entries below this offset may have been cut between keys.
    pub by_key_until: u64,
}

impl Cutting {
    /// For a subscription that has only ever cut at `bytes_max`.
    #[must_use]
    pub fn at(bytes_max: u64) -> Cutting {
        Cutting { bytes_max, smallest_bytes_max: bytes_max, resized_until: 0, by_key_until: 0 }
    }

    /// Event: entries are cut at `bytes_max` from now on. None from the offset `end` on was sent yet.
    pub fn resize(&mut self, bytes_max: u64, end: u64) {
        if bytes_max != self.bytes_max {
            self.bytes_max = bytes_max;
            self.smallest_bytes_max = self.smallest_bytes_max.min(bytes_max);
            self.resized_until = end;
        }
    }
}

/// Part of the format. It is the usual case, so that most subscriptions write no notes.
impl Default for Cutting {
    fn default() -> Cutting {
        Cutting::at(5 << 20)
    }
}

/// [`Notes`] in the earlier versions of the formats.
#[derive(Serialize, Deserialize, PartialEq, Debug)]
pub(super) struct WithoutCutting {
    properties: BTreeMap<String, String>,
    idle_since_ms: Option<i64>,
}

impl From<WithoutCutting> for Notes {
    fn from(WithoutCutting { properties, idle_since_ms }: WithoutCutting) -> Notes {
        Notes { properties, idle_since_ms, cutting: Cutting::default() }
    }
}
