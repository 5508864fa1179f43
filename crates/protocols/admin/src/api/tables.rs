//! The tables of topics: sums up what each node tells of the partitions that it leads. Also has all nodes commit
//! before a topic is deleted.

use std::collections::BTreeMap;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_catalog::{TableFlusher, Topic};
use thetis_report::{Dropped, Dropping};
pub use thetis_report::{TableContents, TableFault, TablePartition, TableStatus};
use thetis_types::map_of;

use super::topics::NamedTopic;
use super::{Call, Error, Listed, Page, Paging, Request, Routes, Unanswered, topics};
use crate::Backend;

static STATUS: Call<Option<String>, Vec<TableStatus>> = Call::new("tables.status", status_here);
pub(super) static FLUSH: Call<Vec<String>, Vec<u64>> =
    Call::new("tables.flush", flush_here).waiting(Duration::from_secs(15));

operations! {
    /// List the tables of topics, with their lag and faults
    pub LIST_TABLES: "GET /api/v1/tables", [Describe on Topic].lists(),
        list(ListTables) -> Page<TableDetail>, calls [STATUS];
    /// Describe the table of a topic
    pub DESCRIBE_TABLE: "GET /api/v1/tables/{topic}", [Describe on Topic],
        describe(NamedTopic) -> TableDetail;
    /// Remove a table from the Iceberg catalog, and perhaps its files
    pub DROP_TABLE: "DELETE /api/v1/tables/{topic}", [Delete on Topic].changes(),
        remove(DropTable) -> TableDropped;
}

/// The table of a topic, with the sums of its partitions.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TableDetail {
    /// What the nodes tell of it.
    #[serde(flatten)]
    pub status: TableStatus,
    /// Whether it works.
    pub state: TableState,
    /// Offsets that are not in the table yet.
    pub lag_records: u64,
    /// How long the oldest of them has waited, in milliseconds.
    pub lag_ms: u64,
    /// Records that are not in their columns, or only in part.
    pub bad_records: u64,
    /// Offsets that were deleted from the topic before the table had them.
    pub lost_records: u64,
    /// SQL for DuckDB that shows some rows of the table as it is now.
    pub query: Option<String>,
    /// The nodes whose partitions are missing.
    pub unanswered: Vec<Unanswered>,
}

/// Whether a table works.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TableState {
    /// No node has created or read it yet.
    Starting,
    /// No node tells of some partitions, so the sums may be too low.
    Incomplete,
    /// It takes the records of all partitions.
    Running,
    /// It has a fault. The nodes keep trying.
    Failing,
}

/// A table that was removed from the catalog.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TableDropped {
    /// Its name, as in the request.
    pub name: String,
    /// The URL of its directory; null if the table cannot be read.
    pub location: Option<String>,
    /// The files that a purge has deleted, or would delete.
    #[serde(default)]
    pub purged_files: u64,
    /// Whether it was only looked up.
    pub dry_run: bool,
}

/// Which tables to list.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct ListTables {
    /// Only the tables of topics whose names contain this, in any case.
    #[serde(default)]
    pub search: String,
    /// Which page.
    #[serde(flatten)]
    pub paging: Paging,
}

/// Which table to drop.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct DropTable {
    /// The name of its topic, which need not exist any more.
    pub topic: String,
    /// Only check that there is such a table.
    #[serde(default)]
    pub dry_run: bool,
    /// Also delete its files, and those of the topic's tables that were dropped before.
    // A node of 0.3.0 refuses the name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(extend("default" = false))]
    pub purge: bool,
}

fn flush_here(backend: &Backend, topics: Vec<String>) -> Result<Vec<u64>, Error> {
    Ok(backend.tables.as_ref().map(|it| it.flush(&topics)).unwrap_or_default())
}

impl TableFlusher for Backend {
    fn flush(&self, topics: Vec<String>) -> BTreeMap<String, String> {
        let replies = FLUSH.on_all(self, &topics);
        let view = self.catalog.view();
        // A node that is away and leads nothing has no records for a table.
        let leads = |node: u32| view.shards.values().any(|it| it.owner.is_none_or(|it| it == node));
        let silent = replies.unanswered.iter().find(|it| leads(it.node));
        let warning = |(place, topic): (usize, String)| {
            let lacking: u64 = replies.answered.iter().filter_map(|it| it.1.get(place)).sum();
            let warning = match (lacking, silent) {
                (0, None) => return None,
                (0, Some(it)) => format!("its table may lack the last records: {}", it.why),
                _ => format!(
                    "its table lacks the last {lacking} records, because of a fault, an open transaction or too much lag"
                ),
            };
            Some((topic, warning))
        };
        map_of(topics.into_iter().enumerate().filter_map(warning))
    }
}

fn status_here(backend: &Backend, topic: Option<String>) -> Result<Vec<TableStatus>, Error> {
    Ok(backend.tables.as_ref().map(|it| it.status(topic.as_deref())).unwrap_or_default())
}

/// What all nodes tell, by topic.
struct Gathered {
    tables: BTreeMap<String, TableStatus>,
    unanswered: Vec<Unanswered>,
}

impl Gathered {
    fn ask(backend: &Backend, only: Option<String>) -> Gathered {
        let replies = STATUS.on_all(backend, &only);
        let mut tables = BTreeMap::<String, TableStatus>::new();
        for mut status in replies.answered.into_iter().flat_map(|(_, it)| it) {
            if let Some(known) = tables.remove(&status.topic) {
                status.merge(known);
            }
            tables.insert(status.topic.clone(), status);
        }
        Gathered { tables, unanswered: replies.unanswered }
    }

    fn take(&mut self, topic: &Topic) -> TableDetail {
        let unknown = || TableStatus { topic: topic.name.clone(), ..TableStatus::default() };
        let status = self.tables.remove(&topic.name).unwrap_or_else(unknown);
        let each = |figure: fn(&TablePartition) -> u64| status.partitions.iter().map(figure);
        TableDetail {
            state: match status.contents {
                _ if !status.faults.is_empty() => TableState::Failing,
                None => TableState::Starting,
                _ if status.partitions.len() < topic.partition_count() as usize => {
                    TableState::Incomplete
                }
                _ => TableState::Running,
            },
            lag_records: each(|it| it.lag_records).sum(),
            lag_ms: each(|it| it.lag_ms).max().unwrap_or(0),
            bad_records: each(|it| it.bad_records).sum(),
            lost_records: each(|it| it.lost_records).sum(),
            // The metadata file can be read with every kind of catalog, and without a login to it.
            query: status.contents.as_ref().map(|it| {
                let file = it.metadata_location.replace('\'', "''");
                format!("SELECT * FROM iceberg_scan('{file}') LIMIT 10;")
            }),
            unanswered: self.unanswered.clone(),
            status,
        }
    }
}

fn list(
    request: &Request,
    ListTables { search, paging }: ListTables,
) -> Result<Page<TableDetail>, Error> {
    paging.page_of(request, |_| {
        let mut topics = topics::found(request, &search);
        topics.retain(|it| it.has_table());
        let mut gathered = Gathered::ask(&request.backend, None);
        let tables = topics.iter().map(|it| gathered.take(it)).collect();
        Ok(Listed::whole(tables, gathered.unanswered))
    })
}

fn describe(
    request: &Request,
    NamedTopic { topic: name }: NamedTopic,
) -> Result<TableDetail, Error> {
    let topic = topics::current(&request.backend, &name)?;
    if !topic.has_table() {
        return Err(Error::not_found(format!(
            "topic {name:?} keeps no table; set its `thetis.table` to `schema`, `raw` or `cdc`"
        )));
    }
    Ok(Gathered::ask(&request.backend, Some(name)).take(&topic))
}

fn remove(
    request: &Request,
    DropTable { topic, dry_run, purge }: DropTable,
) -> Result<TableDropped, Error> {
    let absent = || Error::not_found("this node was built without the feature `tables`");
    let how = Dropping { is_dry_run: dry_run, purges: purge };
    let Dropped { location, purged_files } =
        request.backend.tables.as_ref().ok_or_else(absent)?.drop_table(&topic, how)?;
    Ok(TableDropped { name: topic, location, purged_files, dry_run })
}
