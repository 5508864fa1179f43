//! Which rows of a copy a truncation removes (docs/formats/tables.md). Several database tables may share a topic, so
//! it removes only the rows of its own. A row that cannot be judged stays, and is reported.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use thetis_iceberg::{Properties, Table};
use thetis_types::{map_of, set_of};

use crate::Error;
use crate::progress::{Moment, Progress};

/// A property of its own, because a node of 0.4.0 drops unknown fields from the record of progress.
const PROPERTY: &str = "thetis.truncations";
/// Database tables whose last truncation, and whose span, is remembered.
const REMEMBERED_MAX: usize = 256;
/// In place of the name of a database table.
const ALL: &str = "";

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Truncations {
    generation: i64,
    /// The first two database tables that had events.
    sources: BTreeSet<String>,
    last: BTreeMap<String, Moment>,
    /// The time of the latest one that found no room in `last`.
    forgotten: Option<i64>,
    /// The one that was also written to [`Progress::truncated`], for nodes of 0.4.0.
    announced: Option<Moment>,
    /// For each reason, the database table whose truncation may have left rows.
    doubts: BTreeMap<Doubt, String>,
    /// The times of the first and the last event of each database table.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    spans: BTreeMap<String, (i64, i64)>,
    /// Database tables whose rows have outlasted a truncation, with the truncated table that may be the same one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    renames: BTreeMap<String, String>,
}

/// Why a truncation may have left rows.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Doubt {
    Time,
    Source,
    Forgotten,
}

impl Truncations {
    pub(crate) fn of(table: &Table, progress: &Progress) -> Result<Truncations, Error> {
        let stored = table.property(PROPERTY).map(serde_json::from_str::<Truncations>).transpose();
        let stored = stored.map_err(|it| {
            Error::Foreign(format!("another program has changed the property {PROPERTY} ({it})"))
        })?;
        let new = Truncations { generation: progress.generation, ..Truncations::default() };
        Ok(stored.filter(|it| it.generation == new.generation).unwrap_or(new))
    }

    /// What operators are told.
    pub(crate) fn differences(&self) -> impl Iterator<Item = String> {
        let renames = self.renames.iter().take(1).map(|(old, new)| {
            format!(
                "a truncation of {new} has left the rows of {old}, which may be its former name"
            )
        });
        let doubts = self.doubts.iter().map(|(doubt, source)| {
            let why = match doubt {
                Doubt::Time => "that have the truncation's time in another partition; use one partition, or a Debezium that sends ts_us",
                Doubt::Source => "that do not name their database table in _thetis.source",
                Doubt::Forgotten => "that arrived long after it",
            };
            let source = if source == ALL { "the source" } else { source };
            format!("a truncation of {source} may have left rows {why}")
        });
        doubts.chain(renames)
    }

    /// A truncated table, and another one whose earlier rows may still be in the copy.
    pub(crate) fn outlasted(&self) -> Option<(&String, &String)> {
        self.spans.iter().find_map(|(other, (first, _))| {
            let emptied = concerning(&self.last, Some(other)).map(|it| it.1.micros).max();
            let is_later = |at: i64| *first <= at && emptied < Some(at);
            Some((self.last.iter().find(|it| is_later(it.1.micros))?.0, other))
        })
    }

    fn widen(&mut self, source: &str, (first, last): (i64, i64)) {
        if let Some(span) = self.spans.get_mut(source) {
            *span = (span.0.min(first), span.1.max(last));
        } else if self.spans.len() < REMEMBERED_MAX {
            self.spans.insert(source.to_owned(), (first, last));
        }
    }

    /// Events have only the name of their table. Shards have events side by side, while a new name follows the old one. So do
    /// partitions by time, but their names differ from each other and from the topic's.
    fn may_be_renamed(&self, old: &str, new: &str, topic: &str) -> bool {
        let [from, to, topic] = [old, new, topic].map(|it| it.rsplit(['.', '/']).next());
        let spans = self.spans.get(old).zip(self.spans.get(new));
        old != new
            && (from == to || from == topic || to == topic)
            && spans.is_some_and(|(old, new)| old.1 <= new.0)
    }

    fn see(&mut self, source: &str) {
        if self.sources.len() < 2 && !self.sources.contains(source) {
            self.sources.insert(source.to_owned());
        }
    }

    /// Whether all rows come from `source`, as far as can be told: the topic is named after it, and no other had events.
    fn is_only(&self, source: &str, topic: &str) -> bool {
        let topic = topic.rsplit('/').next().unwrap_or(topic);
        let is_named = source.rsplit('.').next() == topic.rsplit('.').next();
        source == ALL || (is_named && self.sources.iter().all(|it| it == source))
    }
}

/// The truncations as one commit sees and changes them.
#[derive(Default)]
pub(crate) struct Truncator {
    topic: String,
    /// As they were read, with the sources of the batch.
    stored: Truncations,
    /// One that a node of 0.4.0 has applied to all rows.
    legacy: Option<Moment>,
    new: BTreeMap<String, Moment>,
    doubts: BTreeSet<(Doubt, String)>,
    /// The database tables of the rows that stay.
    kept: BTreeSet<String>,
}

impl Truncator {
    pub(crate) fn new(topic: &str, table: &Table, progress: &Progress) -> Result<Truncator, Error> {
        let stored = Truncations::of(table, progress)?;
        let legacy = progress.truncated.filter(|it| Some(*it) != stored.announced);
        Ok(Truncator { topic: topic.to_owned(), stored, legacy, ..Truncator::default() })
    }

    /// Notes that a database table has an event.
    pub(crate) fn see(&mut self, source: &str, micros: i64) {
        self.stored.see(source);
        self.stored.widen(source, (micros, micros));
    }

    fn keep(&mut self, source: Option<&str>) {
        let unknown = source.filter(|it| !self.kept.contains(*it));
        self.kept.extend(unknown.map(str::to_owned));
    }

    /// Adds a truncation of the batch.
    pub(crate) fn add(&mut self, source: Option<&str>, moment: Moment) {
        keep_later(&mut self.new, source.unwrap_or(ALL), moment);
    }

    pub(crate) fn has_new(&self) -> bool {
        !self.new.is_empty()
    }

    /// Whether a record of the batch gives no row.
    pub(crate) fn removes_record(&mut self, source: Option<&str>, moment: Moment) -> bool {
        let mut doubts = Vec::new();
        // A stored truncation of the record's own partition precedes it, or is read again.
        let stored =
            concerning(&self.stored.last, source).filter(|it| it.1.partition != moment.partition);
        let is_removed =
            self.judge(stored.chain(concerning(&self.new, source)), source, moment, &mut doubts)
                || self.legacy.is_some_and(|it| moment.is_before(it));
        if !is_removed {
            let is_late = Some(moment.micros) < self.stored.forgotten;
            self.doubts.extend(is_late.then(|| (Doubt::Forgotten, ALL.to_owned())));
            self.doubts.extend(doubts);
            self.keep(source);
        }
        is_removed
    }

    /// Whether the batch removes a row of the table.
    pub(crate) fn removes_row(&mut self, source: Option<&str>, moment: Moment) -> bool {
        let mut doubts = Vec::new();
        let is_removed = self.judge(concerning(&self.new, source), source, moment, &mut doubts);
        if !is_removed {
            self.doubts.extend(doubts);
            self.keep(source);
        }
        is_removed
    }

    /// The same for a deleted row, which raises no doubt.
    pub(crate) fn covers(&self, source: Option<&str>, moment: Moment) -> bool {
        self.judge(concerning(&self.new, source), source, moment, &mut Vec::new())
    }

    fn judge<'a>(
        &self,
        truncations: impl Iterator<Item = (&'a String, &'a Moment)>,
        source: Option<&str>,
        moment: Moment,
        doubts: &mut Vec<(Doubt, String)>,
    ) -> bool {
        for (name, at) in truncations.filter(|it| !it.1.is_before(moment)) {
            if source.is_none() && !self.stored.is_only(name, &self.topic) {
                doubts.push((Doubt::Source, name.clone()));
            } else if moment.is_before(*at) {
                return true;
            } else {
                doubts.push((Doubt::Time, name.clone()));
            }
        }
        false
    }

    /// The properties to commit to `table`. None if another node has committed a truncation since the batch was read.
    pub(crate) fn finish(
        &self,
        table: &Table,
        progress: &mut Progress,
    ) -> Result<Option<Properties>, Error> {
        let before = Truncations::of(table, progress)?;
        if before.last != self.stored.last {
            return Ok(None);
        }
        let mut now = before.clone();
        self.stored.sources.iter().for_each(|it| now.see(it));
        self.stored.spans.iter().for_each(|(source, span)| now.widen(source, *span));
        for (source, moment) in &self.new {
            if keep_later(&mut now.last, source, *moment) {
                now.doubts.retain(|_, it| it != source && source != ALL);
                if now.is_only(source, &self.topic)
                    && progress.truncated.is_none_or(|it| it.is_before(*moment))
                {
                    now.announced = Some(*moment);
                    progress.truncated = now.announced;
                }
            }
        }
        for (doubt, source) in &self.doubts {
            let known = now.doubts.entry(*doubt).or_insert_with(|| source.clone());
            if known != source {
                ALL.clone_into(known);
            }
        }
        let suspects = set_of(self.kept.iter().chain(before.renames.keys()));
        now.renames = map_of(suspects.into_iter().filter_map(|old| {
            let mut truncated = before.renames.get(old).into_iter().chain(now.last.keys());
            Some((
                old.clone(),
                truncated.find(|new| now.may_be_renamed(old, new, &self.topic))?.clone(),
            ))
        }));
        let mut times = Vec::from_iter(now.last.values().map(|it| it.micros));
        times.sort_unstable();
        now.forgotten = now.forgotten.max(times.into_iter().nth_back(REMEMBERED_MAX));
        now.last.retain(|_, it| Some(it.micros) > now.forgotten);
        let encode =
            || (PROPERTY.to_owned(), serde_json::to_string(&now).expect("it is plain data"));
        Ok(Some(map_of((now != before).then(encode))))
    }
}

/// The truncations that may apply to a row from `source`.
fn concerning<'a>(
    all: &'a BTreeMap<String, Moment>,
    source: Option<&'a str>,
) -> impl Iterator<Item = (&'a String, &'a Moment)> {
    let named = source.into_iter().flat_map(|it| [it, ALL]).filter_map(|it| all.get_key_value(it));
    named.chain(all.iter().take_while(move |_| source.is_none()))
}

/// Returns whether `moment` is now the last for `source`.
fn keep_later(all: &mut BTreeMap<String, Moment>, source: &str, moment: Moment) -> bool {
    let last = all.entry(source.to_owned()).or_insert(moment);
    if last.is_before(moment) {
        *last = moment;
    }
    *last == moment
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_is_read_and_written() {
        let text = include_str!("../tests/golden/truncations-v1.json").trim_end();
        let truncations: Truncations = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&truncations).unwrap(), text);
    }
}
