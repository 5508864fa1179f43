//! What a subscription does while the node has no room for more deliveries (`thetis_types::account`). It keeps what it has and
//! takes every acknowledgement that frees memory. It goes on with few messages at a time.

use thetis_cursor::{Cursor, RANGE_BYTES};
use thetis_types::{Offset, OffsetRange};

use super::{ACKNOWLEDGED_RANGES_MAX, Inner, Subscription};
use crate::bounds;
use crate::error::Refused;

/// Messages that are read and not finished, and likewise ranges, that a subscription may always have.
pub(crate) const ALWAYS_ALLOWED: usize = 64;

impl Inner {
    /// Whether the unread message at `at` has to wait for room. One in a gap between ranges does not wait for the sake of those:
    /// its acknowledgement frees one.
    pub(super) fn lacks_room_for(&self, cursor: &Cursor, at: Offset) -> bool {
        let has_many = self.delivery.count() >= ALWAYS_ALLOWED
            || (cursor.ranges().len() >= ALWAYS_ALLOWED && !cursor.is_in_gap(at));
        has_many && self.charge.check_more(1).is_err()
    }
}

impl Subscription {
    /// Refuses ranges that would be new ones in a cursor that has too many, or on a node that has no room for them.
    pub(super) fn check_ranges(&self, ranges: &[OffsetRange]) -> Result<(), Refused> {
        let count = self.with_cursor(|cursor| cursor.ranges().len());
        if count + ranges.len() <= ALWAYS_ALLOWED {
            return Ok(());
        }
        let inner = self.inner.lock();
        let new = self.with_cursor(|cursor| {
            Vec::from_iter(ranges.iter().filter(|it| is_apart(cursor, **it)).map(|it| it.start))
        });
        if count >= ACKNOWLEDGED_RANGES_MAX && !new.is_empty() {
            let max = ACKNOWLEDGED_RANGES_MAX + inner.delivery.delayed_count();
            let what = "separate acknowledged ranges in a subscription";
            bounds::at_most(what, count + new.len(), max)?;
        }
        // The memory of a message that was delivered is counted already.
        let unpaid = new.iter().filter(|start| inner.delivery.end_of(**start).is_none()).count();
        Ok(inner.charge.check_more(unpaid * RANGE_BYTES)?)
    }
}

/// Whether `range` touches nothing that is finished.
fn is_apart(cursor: &Cursor, range: OffsetRange) -> bool {
    let around = OffsetRange::new(Offset(range.start.0.saturating_sub(1)), range.end.plus(1));
    range.start > Offset(0) && cursor.unfinished(around).next() == Some(around)
}
