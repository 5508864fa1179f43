//! Expires snapshots, and deletes the files that nothing can refer to any more (invariant COLLECT-SAFE).
//!
//! A file is *dead* if no snapshot reaches it and no commit can add it. No clock decides that:
//!
//! - A manifest or a metadata file is written for one sequence number or version, and the table is past that.
//! - A data file is older than the table's fence, which every commit checks. Moving the fence is a commit itself, so a writer
//!   that was paused after its check gets a conflict.
//! - A file of another program was seen in the table before. Its other files are never touched.
//!
//! A dead file stays dead, so any node may delete it at any time. It is kept for a grace period, for the sake of readers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use uuid::Uuid;

use crate::catalog::Response;
use crate::expiry::{expired, ms};
use crate::metadata::{EARLIER_VERSIONS_MAX, Update};
use crate::names::{self, Stamp};
use crate::table::FENCE;
use crate::{Change, Error, Outcome, Retention, Table};

/// How often a step tries a commit that meets others.
const TRIES_MAX: usize = 4;
/// How long a step deletes files. The next step goes on.
const DELETING_MAX: Duration = Duration::from_secs(5);

/// What is remembered between the steps for one table. Losing it only delays the deletion of our files.
#[derive(Default)]
pub struct Upkeep {
    table: Uuid,
    /// When the files were last listed, by the monotonic clock.
    searched: Option<Duration>,
    /// The names of dead files, and when they were found so.
    dead: BTreeMap<String, Duration>,
    /// The names of other programs' files that were seen in the table.
    foreign: BTreeSet<String>,
}

impl Upkeep {
    /// Does what is due. The files are listed twice in a grace period.
    ///
    /// # Errors
    /// A part was not done; the next step goes on.
    pub fn step(&mut self, table: &Table, retention: &Retention) -> Result<(), Error> {
        if self.table != table.uuid() {
            *self = Upkeep { table: table.uuid(), ..Upkeep::default() };
        }
        // Snapshots expire also while the hint cannot be written.
        let healed = table.heal();
        let table = table.reload()?;
        if table.shares_files() {
            return healed;
        }
        let table = self.expire(table, retention)?;
        let clock = &table.shared.clock;
        let since = |then: Duration| clock.monotonic().saturating_sub(then);
        if self.searched.is_none_or(|then| since(then) >= retention.grace / 2) {
            self.search(&table, retention.grace)?;
        }
        let due = self.dead.iter().filter(|(_, found)| since(**found) >= retention.grace);
        let due = Vec::from_iter(due.map(|(name, _)| name.clone()));
        let (folder, began) = (&table.state.folder, clock.monotonic());
        for name in due.iter().take_while(|_| since(began) < DELETING_MAX) {
            // If it fails, the next search finds the file again, and the others get their turn.
            self.dead.remove(name);
            folder.delete(&folder.path(name))?;
            self.foreign.remove(name);
        }
        healed
    }

    fn expire(&mut self, mut table: Table, retention: &Retention) -> Result<Table, Error> {
        for _ in 0..TRIES_MAX {
            let metadata = &table.state.metadata;
            let (expired_refs, expired) =
                expired(metadata, retention, table.shared.clock.expiry_ms());
            if expired_refs.is_empty() && expired.is_empty() {
                break;
            }
            let mut snapshots = expired.iter().filter_map(|id| metadata.snapshot(*id));
            if snapshots.any(|snapshot| table.stamp(&snapshot.manifest_list).is_none()) {
                // The last chance to see the files of another program's snapshot.
                self.reach(&table, &mut BTreeSet::new())?;
            }
            let update =
                Update { now_ms: table.next_ms(), expired_refs, expired, ..Update::default() };
            match table.shared.catalog.commit(&table.state, &update)? {
                Response::Done(state) => return Ok(table.at(state)),
                Response::Refused => table = table.reload()?,
                Response::Lost(error) => return Err(error),
            }
        }
        Ok(table)
    }

    /// Finds the dead files.
    fn search(&mut self, table: &Table, grace: Duration) -> Result<(), Error> {
        let mut reached = BTreeSet::new();
        self.reach(table, &mut reached)?;
        let mut names = table.state.folder.list("data")?;
        names.extend(table.state.folder.list("metadata")?);
        names.extend(self.foreign.iter().cloned());
        names.retain(|name| !reached.contains(file_name(name)));

        let old = table.shared.clock.expiry_ms().saturating_sub(ms(grace));
        let orphans = names.iter().filter_map(|name| match Stamp::of(name, table.uuid()) {
            Some(Stamp::Data(written)) if written < old => Some(written),
            _ => None,
        });
        let table = fence(table.clone(), orphans.max().map_or(0, |newest| newest + 1))?;
        // Some may have been committed just before the fence.
        self.reach(&table, &mut reached)?;
        names.retain(|name| !reached.contains(file_name(name)) && self.is_closed(&table, name));

        let now = table.shared.clock.monotonic();
        let earlier = std::mem::take(&mut self.dead);
        for name in names {
            let found = earlier.get(&name).copied().unwrap_or(now);
            self.dead.insert(name, found);
        }
        self.searched = Some(now);
        Ok(())
    }

    /// The names of the files in the table's location that it refers to, and that other programs have written.
    pub(crate) fn foreign_files(table: &Table) -> Result<BTreeSet<String>, Error> {
        let mut upkeep = Upkeep::default();
        upkeep.reach(table, &mut BTreeSet::new())?;
        Ok(upkeep.foreign)
    }

    /// Whether no commit after this version can add the file.
    fn is_closed(&self, table: &Table, name: &str) -> bool {
        let state = &table.state;
        match (Stamp::of(name, table.uuid()), names::version_of_copy(name)) {
            (Some(Stamp::Data(written)), _) => written < table.fence_ms(),
            (Some(Stamp::Manifest(sequence)), _) => sequence <= state.metadata.last_sequence_number,
            (Some(Stamp::Metadata(version)), _) => Some(version) <= state.version,
            (None, Some(version)) => {
                Some(version.saturating_add(EARLIER_VERSIONS_MAX.into())) < state.version
            }
            (None, None) => self.foreign.contains(name),
        }
    }

    /// Adds the files that `table` refers to. Only their last parts count, so that no spelling of a path can hide one.
    fn reach(&mut self, table: &Table, reached: &mut BTreeSet<String>) -> Result<(), Error> {
        let state = &table.state;
        let log = state.metadata.metadata_log.iter().filter_map(|it| it["metadata-file"].as_str());
        reached.extend(log.chain([state.file.as_str()]).map(|path| file_name(path).to_owned()));
        let mut add = |path: &str| {
            if reached.insert(file_name(path).to_owned()) && table.stamp(path).is_none() {
                self.foreign.extend(state.folder.name(path).map(str::to_owned));
            }
        };
        let mut read = BTreeSet::new();
        for snapshot in &state.metadata.snapshots {
            add(&snapshot.manifest_list);
            for manifest in table.manifests(snapshot)?.iter() {
                if read.insert(manifest.path.clone()) {
                    add(&manifest.path);
                    table.files_in(manifest)?.iter().for_each(|live| add(&live.file.path));
                }
            }
        }
        Ok(())
    }
}

fn file_name(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}

/// Tries to move the fence up to `before_ms`, and returns the newest version.
fn fence(mut table: Table, before_ms: i64) -> Result<Table, Error> {
    let properties = [(FENCE.to_owned(), before_ms.to_string())].into();
    let mut change = Change { properties, is_rewrite: true, ..Change::default() };
    for _ in 0..TRIES_MAX {
        if table.fence_ms() >= before_ms {
            break;
        }
        // A rollback to this snapshot must find it, also when the earlier ones have expired.
        change.progress = table.all_progress();
        table = match table.commit(&change)? {
            Outcome::Committed(next) => next,
            _ => table.reload()?,
        };
    }
    Ok(table)
}
