//! Backs the log of cursors up to the bucket, for partitions whose profile promises more than the log's own.

use thetis_stream::Stream;
use thetis_types::Offset;

use super::{Cursors, CursorsError};

impl Cursors {
    /// Whether a change of a cursor of `partition` may be acknowledged only after [`Cursors::back_up`] and
    /// [`thetis_stream::Uploads::backed_up`].
    #[must_use]
    pub fn needs_backup(&self, partition: &Stream) -> bool {
        partition.profile().awaits_objects() && !self.log.profile().awaits_objects()
    }

    /// What [`Cursors::back_up`] has returned, if it has. Never blocks.
    #[must_use]
    pub fn backed_up_by(&self) -> Option<Offset> {
        *self.backed_up_by.try_lock()?
    }

    /// Begins the backup. The bucket has all cursors once it has the log up to the returned offset. Blocks.
    ///
    /// # Errors
    /// Metadata or the log failed: call again.
    pub fn back_up(&self) -> Result<Offset, CursorsError> {
        let mut backed_up_by = self.backed_up_by.lock();
        if let Some(end) = *backed_up_by {
            return Ok(end);
        }
        self.log.uploads().back_up()?;
        if self.has_earlier_profile()
            && let Some(last) = self.rewrite_all()?
        {
            let _ = last.wait()?;
        }
        Ok(*backed_up_by.insert(self.log.committed_end()))
    }

    /// Waits until the bucket has the cursors of `partition`, if it must. Blocks.
    pub(super) fn wait_backed_up(&self, partition: &Stream) -> Result<(), CursorsError> {
        if !self.needs_backup(partition) {
            return Ok(());
        }
        self.back_up()?;
        self.log
            .uploads()
            .wait_backed_up(self.log.committed_end())
            .then_some(())
            .ok_or(CursorsError::NotBackedUp)
    }
}
