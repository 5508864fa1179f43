//! Where a stream's entries lie, for another node that reads them itself ([`thetis_wal::reference`]).

use thetis_types::{Home, Offset, ShardId};
use thetis_wal::reference::Reference;

use super::Stream;
use crate::plan::plan;

impl Stream {
    /// A reference to approximately the entries that [`Stream::read`] would return, and the shard
    /// whose journal or objects hold them. `None` if nothing can be read at `from`, or only this
    /// node can read it.
    #[must_use]
    pub fn locate(&self, from: Offset, bytes_max: usize) -> Option<(ShardId, Reference)> {
        let view = self.view();
        if !(view.trim..view.end).contains(&from) {
            return None;
        }
        let piece = plan(from, view.end, view.copies().map(|stored| stored.held), &[])?;
        // No node has a replica of a journal in BookKeeper.
        let stored =
            view.copies().nth(piece.index).filter(|it| it.held.home != Home::BookKeeper)?;
        let reference = stored.log.locate(from, piece.until, bytes_max)?;
        Some((self.lane.shared.limits.shard, reference))
    }
}
