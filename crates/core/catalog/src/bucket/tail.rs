//! Lists the series of backups without paging through its deleted objects (docs/formats/bucket.md). A bucket with versions
//! keeps their keys, a busy cluster adds 20 000 a day, and uploads wait for this listing.
//!
//! The search only chooses where a listing starts. The listing always runs to the end of the series, so it has the newest
//! object wherever it starts. Reading the next number would not prove that: it may have been created and deleted.

use thetis_object::{ObjectError, ObjectInfo, ObjectKey, ObjectStore, PAGE_KEYS_MAX, Page};

use super::name::{BackupName, FULL_EVERY};

/// A listing starts so many numbers before the last page. That covers the objects that are kept, and those to delete next.
const MARGIN: u64 = 3 * FULL_EVERY;
/// The first step of the search, and the distance at which it ends, in numbers.
const STEP: u64 = 256;
/// Each step that falls short is followed by one so many times as long.
const STEP_GROWTH: u64 = 8;
/// Generations that a search passes, at most. A store that ignores where a listing starts would never end it.
const GENERATIONS_MAX: u32 = 16;

/// Lists the series, and remembers where its deleted objects end.
#[derive(Default)]
pub(super) struct SeriesTail {
    /// `None` while the whole series fits one page. Then a listing also finds old objects that were left behind.
    after: Option<BackupName>,
}

impl SeriesTail {
    /// The objects of the series, oldest first. Objects among a page or more of deleted ones may be left out.
    pub(super) fn list(
        &mut self,
        objects: &dyn ObjectStore,
    ) -> Result<Vec<BackupName>, ObjectError> {
        let mut page = peek(objects, self.after)?;
        let has_deleted = page.is_cut && page.objects.len() < PAGE_KEYS_MAX;
        let remembers = has_deleted || self.after.is_some();
        if has_deleted {
            self.after = search(objects, self.after)?;
            page = list(objects, self.after.map(BackupName::key).as_ref())?;
        }
        let mut names = names_from(objects, page)?;
        if names.is_empty() && self.after.take().is_some() {
            // An operator has deleted the newest generation.
            names = names_from(objects, list(objects, None)?)?;
        }
        if remembers {
            self.after = names.first().and_then(|oldest| before(*oldest, 1));
        }
        Ok(names)
    }
}

fn prefix() -> ObjectKey {
    ObjectKey::new("metadata").expect("one short segment")
}

fn peek(objects: &dyn ObjectStore, after: Option<BackupName>) -> Result<Page, ObjectError> {
    objects.peek(&prefix(), after.map(BackupName::key).as_ref())
}

fn list(objects: &dyn ObjectStore, after: Option<&ObjectKey>) -> Result<Page, ObjectError> {
    objects.list(&prefix(), after, PAGE_KEYS_MAX)
}

/// The names in `page` and in all pages after it.
fn names_from(objects: &dyn ObjectStore, mut page: Page) -> Result<Vec<BackupName>, ObjectError> {
    let mut names = Vec::new();
    loop {
        names.extend(page.objects.iter().filter_map(|info| BackupName::of(&info.key)));
        match page.objects.last() {
            Some(ObjectInfo { key, .. }) if page.is_cut => page = list(objects, Some(key))?,
            _ => return Ok(names),
        }
    }
}

/// The place `distance` numbers before `name`, or else just before its generation.
fn before(name: BackupName, distance: u64) -> Option<BackupName> {
    match name.number.checked_sub(distance) {
        Some(number) => Some(BackupName { number, ..name }),
        None => Some(BackupName { generation: name.generation.checked_sub(1)?, number: u64::MAX }),
    }
}

/// A place shortly before the last page of the series. More than a page follows `start`. The requests grow with the
/// logarithm of the deleted objects.
fn search(
    objects: &dyn ObjectStore,
    start: Option<BackupName>,
) -> Result<Option<BackupName>, ObjectError> {
    let is_early = |name| peek(objects, Some(name)).map(|page| page.is_cut);
    let mut early = start.unwrap_or(BackupName { generation: 0, number: 0 });
    let last_generation = early.generation.saturating_add(GENERATIONS_MAX);
    while is_early(BackupName { number: u64::MAX, ..early })? {
        if early.generation == last_generation {
            return Ok(start);
        }
        early = BackupName { generation: early.generation + 1, number: 0 };
    }
    let mut late = u64::MAX;
    let mut step = STEP;
    while late - early.number > STEP {
        let number = early.number + step.min((late - early.number) / 2);
        if is_early(BackupName { number, ..early })? {
            early.number = number;
            step = step.saturating_mul(STEP_GROWTH);
        } else {
            late = number;
        }
    }
    Ok(before(early, MARGIN).max(start))
}

#[cfg(test)]
mod tests;
