//! Copies the schemas of a registry with Confluent's REST API. Owns the promise that a schema is here before the records that
//! name it: see [`SchemaCopier::cover`].

mod http;
mod import;
mod listing;
mod subjects;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;
use thetis_records::kafka::Batch;
use thetis_schema::registry::{Subject, Version};
use thetis_types::set_of;

use self::http::Http;
use self::import::Imported;
pub(crate) use self::import::set_mode;
use self::listing::{Lister, Listing};
use crate::baseline::Baseline;
use crate::fault::Fault;
use crate::here::Here;
use crate::reconcile::Memo;
use crate::records::{Definition, Secrets};
use crate::remarks::{Outcome, some_of};

const KIND: &str = "schemas";
/// The least time between two listings for records.
const PAUSE_MIN: Duration = Duration::from_millis(200);
/// That time as a multiple of how long a listing takes, so that a large registry is not kept busy.
const PAUSE_FACTOR: u32 = 4;

/// So many versions are listed for all new records, which also covers those that name a schema in an unknown way.
const CHEAP_VERSIONS_MAX: usize = 100;

#[derive(Default)]
struct Progress {
    imported: Imported,
    /// All that the source had at this time is here.
    covered: Option<Duration>,
    next_at: Duration,
}

/// The registry of a link's source. All its functions block.
pub(crate) struct SchemaCopier {
    here: Arc<Here>,
    /// Its name and id.
    link: (String, u64),
    lister: Lister,
    progress: Mutex<Progress>,
    /// The link has finished, so schemas are only rescued.
    rescues: bool,
    /// The ids of the last listing, if that was costly. None if the source has contexts, which each have their own ids.
    ids: Mutex<Option<BTreeSet<u32>>>,
    /// When the source last had the highest of them.
    confirmed_at: Mutex<Duration>,
}

impl SchemaCopier {
    /// `None` if the link names no registry.
    pub(crate) fn new(
        here: &Arc<Here>,
        name: &str,
        link: &Definition,
        secrets: &Secrets,
    ) -> Result<Option<SchemaCopier>, Fault> {
        if link.registry_url.is_empty() {
            return Ok(None);
        }
        let lister = Lister { http: Http::new(link, secrets)?, known: Mutex::default() };
        Ok(Some(SchemaCopier {
            here: here.clone(),
            link: (name.to_owned(), link.id),
            lister,
            progress: Mutex::default(),
            rescues: link.is_finished,
            ids: Mutex::default(),
            confirmed_at: Mutex::default(),
        }))
    }

    fn baseline(&self, writes: bool) -> Result<Baseline<'_>, Fault> {
        Baseline::read(&self.here, (&self.link.0, self.link.1), KIND, writes)
    }

    fn is_finished(&self) -> Result<bool, Fault> {
        self.here.records.catch_up()?;
        Ok(self.here.records.definition(&self.link.0).is_none_or(|it| it.0.is_finished))
    }

    /// How many versions the source has. Adds those that cannot be imported to `problems`.
    pub(crate) fn plan(&self, problems: &mut Vec<String>) -> Result<usize, Fault> {
        let (all, view) = (self.lister.list()?.all, self.here.registry.view()?);
        let rescued = import::rescued_originals(&view, &all);
        let others = all.values().filter(|it| !rescued.iter().any(|ours| it.has_id_of(ours)));
        let mut conflicts = others.filter(|it| {
            it.has_same_id(&view) == Some(false) || it.obstacle(&view, &all).is_some()
        });
        if let Some(first) = conflicts.next() {
            let more = conflicts.count();
            problems.push(format!(
                "{first} and {more} more have an id or a number that means another schema here; after a failover, run `thetis \
                 link rescue` at the source first; otherwise save the schemas here, and delete them permanently"
            ));
        }
        Ok(all.len())
    }

    /// The ids that the records of `batches` may name, and that the last listing lacked. `None` if that cannot be told.
    pub(crate) fn unknown_ids(
        &self,
        batches: impl Iterator<Item = Batch>,
    ) -> Option<BTreeSet<u32>> {
        self.ids.lock().as_ref()?;
        let mut ids = BTreeSet::new();
        for batch in batches.filter(|it| it.ends_transaction().is_none()) {
            // It wraps a message of Pulsar.
            if batch.header.attributes.is_control() {
                return None;
            }
            let (records, _large) = batch.stored_records().ok()?;
            for record in records.raw() {
                let record = record.ok()?;
                if record.headers.into_iter().any(|it| it.key.ends_with(b"_schema_id")) {
                    return None;
                }
                for field in [record.key, record.value] {
                    match field.as_deref() {
                        Some(&[0, a, b, c, d, ..]) => {
                            ids.extend([u32::from_be_bytes([a, b, c, d])])
                        }
                        // A GUID may follow.
                        Some([1, ..]) => return None,
                        _ => {}
                    }
                }
            }
        }
        Some(set_of(ids.difference(self.ids.lock().as_ref()?).copied().filter(|it| *it > 0)))
    }

    /// Whether the source still had the ids of the last listing at the time `since`. An emptied one gives them out again.
    pub(crate) fn confirms_ids(&self, since: Duration) -> bool {
        let mut confirmed_at = self.confirmed_at.lock();
        if *confirmed_at < since {
            std::thread::sleep((*confirmed_at + PAUSE_MIN).saturating_sub(self.here.now()));
            let (began, highest) =
                (self.here.now(), self.ids.lock().as_ref().and_then(|it| it.last().copied()));
            if highest.and_then(|id| self.by_id(id, "")).is_none() {
                self.forget_versions();
                return false;
            }
            *confirmed_at = began;
        }
        true
    }

    /// What the source tells of a schema id; `None` if it has none, or fails.
    fn by_id(&self, id: u32, query: &str) -> Option<Value> {
        self.lister.http.get(&["schemas", "ids", &id.to_string()], query).ok()?
    }

    /// Returns when all schemas are here that the source had at the time `since`. A record that was at the source by then
    /// names no others. `named` is an id that one may name.
    pub(crate) fn cover(&self, since: Duration, named: Option<u32>) -> Result<(), Fault> {
        let named = named.filter(|id| self.by_id(*id, "").is_some());
        let mut progress = self.progress.lock();
        if progress.covered.is_none_or(|it| it < since) {
            // A new schema is rare, and worth a listing at once.
            if named.is_none() {
                std::thread::sleep(progress.next_at.saturating_sub(self.here.now()));
            }
            self.import(&mut progress)?;
        }
        let is_missing =
            named.zip(self.ids.lock().as_ref()).is_some_and(|(id, all)| !all.contains(&id));
        if is_missing {
            self.forget_versions();
            self.import(&mut progress)?;
        }
        Ok(())
    }

    /// Has the next listing read each version again. A permanent deletion frees its number for another.
    pub(crate) fn forget_versions(&self) {
        self.lister.known.lock().clear();
    }

    fn import(&self, progress: &mut Progress) -> Result<Listing, Fault> {
        let began = self.here.now();
        let listing = self.lister.list();
        progress.next_at =
            self.here.now() + PAUSE_MIN.max(PAUSE_FACTOR * self.here.now().saturating_sub(began));
        let (listing, view) = (listing?, self.here.registry.view()?);
        let was_copied = |it: &Version| self.baseline(false).is_ok_and(|all| is_copied(&all, it));
        let imported = match self.is_finished()? {
            true if !self.rescues => Err("the link has finished".into()),
            true => import::rescue(&view, &listing.all).map(drop),
            false => progress.imported.import(&view, &listing.all, &was_copied),
        };
        let has_contexts = listing.all.keys().any(|(subject, _)| subject.starts_with(":."));
        let is_costly =
            listing.all.len() > CHEAP_VERSIONS_MAX || !self.lister.known.lock().is_empty();
        *self.ids.lock() = (imported.is_ok() && is_costly && !has_contexts)
            .then(|| set_of(listing.all.values().map(|it| it.id)));
        imported?;
        progress.covered = Some(began);
        Ok(listing)
    }

    /// Also copies soft deletions and the settings of subjects. Only compares unless it `writes`.
    pub(crate) fn copy_all(&self, writes: bool) -> Result<Outcome, Fault> {
        let baseline = self.baseline(writes)?;
        let listing = match writes {
            true => self.import(&mut self.progress.lock())?,
            false => self.lister.list()?,
        };
        let view = self.here.registry.view()?;
        let highest = self.highest_id(&listing);
        let subjects = baseline
            .scopes()
            .filter_map(|it| Subject::parse(it).ok())
            .filter(|it| it.context().is_empty());
        let mut ours = subjects.flat_map(|it| view.versions(&it, true).unwrap_or_default());
        if ours
            .any(|it| is_copied(&baseline, &it) && highest.is_some_and(|highest| highest < it.id))
        {
            let why = "the source's registry has lost schemas; its deletions and settings are no longer copied";
            return Ok(Outcome { notes: Vec::new(), differences: vec![why.to_owned()] });
        }
        drop(ours);
        let all = Subject::default();
        if let Some(id) = highest.filter(|it| writes && *it > view.highest_id(&all)) {
            view.retire_ids(&all, id)?;
        }
        let may_write =
            || if self.is_finished()? { Err("the link has finished".into()) } else { Ok(()) };
        let mut differences = subjects::copy(&view, &self.lister, baseline, &listing, &may_write)?;
        differences.extend(self.progress.lock().imported.refused.values().cloned());
        let listed = set_of(listing.all.keys().map(|(subject, _)| subject));
        let own = view
            .subjects(false)
            .into_iter()
            .map(|it| it.to_string())
            .filter(|it| !listed.contains(it));
        let note =
            some_of(set_of(own)).map(|it| format!("only this cluster has the subjects {it}"));
        Ok(Outcome { notes: Vec::from_iter(note), differences })
    }

    /// The source may have given out higher ids than it lists, or have left a gap at a switch of its own.
    fn highest_id(&self, listing: &Listing) -> Option<u32> {
        let any = listing.all.values().find(|it| !it.subject.starts_with(":."))?;
        // Not every registry tells.
        let told = self.by_id(any.id, "fetchMaxId=true")?["maxId"].as_u64()?;
        u32::try_from(told).ok().filter(|it| *it < i32::MAX.unsigned_abs())
    }

    /// Saves the schemas that the source has beyond a finished link. Returns what is not rescued.
    pub(crate) fn rescue(&self) -> Result<Vec<String>, Fault> {
        self.forget_versions();
        let _importing = self.progress.lock();
        import::rescue(&self.here.registry.view()?, &self.lister.list()?.all)
    }
}

fn is_copied(baseline: &Baseline<'_>, version: &Version) -> bool {
    matches!(
        baseline.get(&version.subject.to_string(), &version.number.to_string()),
        Some(Memo::Written(_))
    )
}
