//! Finds objects that metadata references and a listing lacks, as after a rule of the bucket has expired them. A listing proves
//! nothing, so the logs' owners are only told to read there.

use thetis_meta::{KeyRange, PAGE_ITEMS_MAX, keyspace};
use thetis_object::{ObjectInfo, ObjectKey};
use thetis_types::set_of;

use super::Shared;
use super::piece::ObjectId;
use super::record::{self, ObjectRecord, ObjectState};
use crate::AppendError;
use crate::error::refused;

impl Shared {
    /// Compares the objects that were `listed` behind the key `after` with their records. `is_cut` says that more follow.
    pub(super) fn suspect_unlisted(
        &self,
        after: Option<&ObjectKey>,
        listed: &[ObjectInfo],
        is_cut: bool,
    ) -> Result<(), AppendError> {
        let mut range = KeyRange::under(keyspace::OBJECTS.key());
        if let Some(after) = after {
            let Some(after) = ObjectId::of(after) else { return Ok(()) };
            range = range.after(record::object_key(after));
        }
        let listed = set_of(listed.iter().filter_map(|it| ObjectId::of(&it.key)));
        // From the end, so that the first gap of a log is the one that stays.
        for item in self.meta.range(&range, PAGE_ITEMS_MAX).map_err(refused)?.items.iter().rev() {
            let (run, sequence) = record::numbers_in(&item.key).map_err(refused)?;
            let object = ObjectId { run, sequence };
            if listed.contains(&object) || (is_cut && Some(&object) > listed.last()) {
                continue;
            }
            let record = ObjectRecord::decode(&item.stored.value).map_err(refused)?;
            for share in record.logs.iter().filter(|_| record.state == ObjectState::Named) {
                if let Some(log) = self.known(share.log) {
                    let at = share.from.max(log.lock().trim);
                    self.suspects.lock().insert(log.id, at);
                }
            }
        }
        Ok(())
    }
}
