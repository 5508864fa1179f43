//! The names of the objects in the series of backups, and which of them are full (docs/formats/bucket.md).

use thetis_object::ObjectKey;

/// Objects from one full object to the next, at most.
pub(super) const FULL_EVERY: u64 = 64;

/// The place of an object in the series. Later ones are greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackupName {
    pub(super) generation: u32,
    pub(super) number: u64,
}

impl BackupName {
    pub(super) fn key(self) -> ObjectKey {
        let BackupName { generation, number } = self;
        ObjectKey::new(format!("metadata/{generation:08x}-{number:016x}.thm"))
            .expect("two short segments")
    }

    pub(super) fn of(key: &ObjectKey) -> Option<BackupName> {
        let name = key.as_str().strip_prefix("metadata/")?.strip_suffix(".thm")?;
        let (generation, number) = name.split_once('-')?;
        let generation = u32::from_str_radix(generation, 16).ok()?;
        Some(BackupName { generation, number: u64::from_str_radix(number, 16).ok()? })
    }
}
