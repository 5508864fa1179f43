//! A subscription as one site tells another of it (docs/formats/links.md).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thetis_types::{Offset, OffsetRange};

use crate::{Cursor, Cutting};

/// See the top of the file.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteSubscription {
    /// All offsets below it are finished.
    pub mark: u64,
    /// The finished ranges above that, as starts and counts.
    pub finished: Vec<(u64, u64)>,
    /// As in [`crate::Notes`].
    pub properties: BTreeMap<String, String>,
    /// The same.
    pub cutting: Cutting,
}

impl SiteSubscription {
    /// The subscription with this cursor.
    #[must_use]
    pub fn new(cursor: &Cursor, properties: BTreeMap<String, String>, cutting: Cutting) -> Self {
        let finished = cursor.ranges().map(|it| (it.start.0, it.count())).collect();
        SiteSubscription { mark: cursor.mark().0, finished, properties, cutting }
    }

    /// Its cursor in a partition that ends at `end`.
    #[must_use]
    pub fn cursor_until(&self, end: Offset) -> Cursor {
        let mut cursor = Cursor::at(Offset(self.mark).min(end));
        for (start, count) in self.finished.iter().filter(|it| it.0 < end.0) {
            let until = Offset(start.saturating_add(*count)).min(end);
            cursor.finish(OffsetRange::new(Offset(*start), until));
        }
        cursor
    }
}
