//! Creating a table, beginning it again, and committing its columns.

use thetis_columns::{Columns, PROPERTY, TIMESTAMP_ID};
use thetis_iceberg::{Change, NewTable, PartitionField, Table, TaggedSnapshot, Transform};

use crate::draft::Draft;
use crate::progress::{KEY, Progress};
use crate::{Context, Error, Position, Source};

/// Begins the tags of the rows from before the table began again.
const TAG_PREFIX: &str = "thetis-until-";

pub(crate) fn partition_fields() -> Vec<PartitionField> {
    vec![PartitionField {
        source_id: TIMESTAMP_ID,
        field_id: 1_000,
        name: "_thetis_day".to_owned(),
        transform: Transform::Day,
    }]
}

pub(crate) fn create(context: &Context, topic: &str) -> Result<Table, Error> {
    let columns = Columns::new();
    let new = NewTable {
        schema: columns.schema().clone(),
        partition_fields: partition_fields(),
        properties: [(PROPERTY.to_owned(), columns.property())].into(),
    };
    let table = context.warehouse.create(topic, &new)?;
    tracing::info!(topic, location = table.location(), "the topic has a table");
    Ok(table)
}

pub(crate) fn columns_of(table: &Table) -> Result<Columns, Error> {
    Ok(Columns::load(table.schema(), table.last_column_id(), table.property(PROPERTY))?)
}

pub(crate) fn with_columns(columns: &Columns) -> Change {
    Change {
        schema: Some(columns.schema().clone()),
        properties: [(PROPERTY.to_owned(), columns.property())].into(),
        ..Change::default()
    }
}

/// The progress of `table`, unless it has to begin again.
pub(crate) fn continued(table: &Table, source: &dyn Source) -> Result<Option<Progress>, Error> {
    continuing(Progress::of(table)?, source)
}

fn continuing(progress: Option<Progress>, source: &dyn Source) -> Result<Option<Progress>, Error> {
    let Some(progress) = progress.filter(|it| it.origin == source.origin()) else {
        return Ok(None);
    };
    for (partition, _) in source.led().into_iter().filter(|_| progress.origin.is_keyed) {
        if let Some(position) = progress.partitions.get(&partition)
            && misses_tombstones(source, partition, position)?
        {
            return Ok(None);
        }
    }
    Ok(Some(progress))
}

/// Whether compaction or a trim may have removed tombstones that a table at `position` needs: it was off, rolled back, or too far behind.
pub(crate) fn misses_tombstones(
    source: &dyn Source,
    partition: u32,
    position: &Position,
) -> Result<bool, Error> {
    Ok(source.tombstones_kept_from(partition)? > position.next.max(position.compacted))
}

/// The property that keeps the mapping of the columns under a tag.
fn mapping_key(tag: &str) -> String {
    format!("{PROPERTY}.{tag}")
}

/// The change that brings back the rows of a topic that was deleted and restored, while another topic had its table.
fn revival(table: &Table, source: &dyn Source) -> Result<Option<Change>, Error> {
    for TaggedSnapshot { tag, schema, progress } in table.archives(TAG_PREFIX) {
        let theirs = progress.get(KEY).and_then(|it| Progress::decode(it).ok());
        if continuing(theirs, source)?.is_some() {
            let columns =
                Columns::load(&schema, table.last_column_id(), table.property(&mapping_key(&tag)))?;
            return Ok(Some(Change { progress, revived: Some(tag), ..with_columns(&columns) }));
        }
    }
    Ok(None)
}

/// Makes the table an empty one for `source`, unless a tag has its rows. The present rows stay under a tag. Does nothing if another node was first, or if
/// `source` is out of date.
pub(crate) fn begin(draft: &mut Draft<'_>, source: &dyn Source) -> Result<(), Error> {
    let mut tag = None;
    let is_done = draft.commit(|draft| {
        let table = &*draft.table;
        // SUBTLE: the topic is read after the table. A node that was paused would else empty the table of a newer topic.
        if continued(table, source)?.is_some() || !source.is_current()? {
            return Ok(None);
        }
        let has_rows = table.totals().data_files > 0;
        let before = Progress::of(table)?;
        if before.is_none() && (has_rows || table.property(PROPERTY).is_none()) {
            return Err(Error::Foreign("another program has made a table of this name".to_owned()));
        }
        let origin = source.origin();
        tag = has_rows.then(|| format!("{TAG_PREFIX}{}", table.sequence()));
        let mapping = tag.as_deref().zip(table.property(PROPERTY));
        let kept = mapping.map(|(tag, mapping)| (mapping_key(tag), mapping.to_owned()));
        if before.as_ref().is_some_and(|it| it.origin.topic_id != origin.topic_id)
            && let Some(mut change) = revival(table, source)?
        {
            change.properties.extend(kept);
            tracing::info!(
                table = table.location(),
                from = change.revived,
                "the table of a restored topic gets its rows back"
            );
            return Ok(Some(Change { archive: tag.take(), ..change }));
        }
        let mut columns = Columns::load(Columns::new().schema(), table.last_column_id(), None)?;
        if origin.is_raw {
            columns.evolve(None);
        }
        let mut progress = Progress::new(origin, table.sequence());
        let before = before.filter(|it| it.origin == progress.origin);
        for (partition, start) in source.led() {
            // The next read finds these offsets trimmed, and counts them as lost.
            let trimmed = before.as_ref().and_then(|it| it.partitions.get(&partition));
            if let Some(&Position { next, lost, .. }) = trimmed.filter(|it| it.next < start) {
                let compacted = source.tombstones_kept_from(partition)?;
                let position = Position { next, lost, compacted, ..Position::default() };
                progress.partitions.insert(partition, position);
            }
        }
        let mut change = with_columns(&columns);
        change.properties.extend(kept);
        Ok(Some(Change { progress: progress.encode(), archive: tag.clone(), ..change }))
    })?;
    if let Some(tag) = tag.filter(|_| is_done) {
        let table = draft.table.location();
        tracing::warn!(
            table,
            tag,
            "the table begins again at the earliest offset; its rows so far stay under the tag"
        );
    }
    Ok(())
}
