//! The contents of `metadata.json`, and what an update makes of them. Fields that are not named here are kept as they are.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use thetis_types::set_of;
use uuid::Uuid;

use crate::{NewTable, PartitionField, Schema};

/// The branch that readers see.
pub(crate) const MAIN: &str = "main";

/// Earlier metadata files that the current one lists.
pub(crate) const EARLIER_VERSIONS_MAX: u8 = 10;

/// Names and values, of a table or of a snapshot's summary.
pub type Properties = BTreeMap<String, String>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub(crate) struct Metadata {
    pub(crate) format_version: u8,
    pub(crate) table_uuid: Uuid,
    pub(crate) location: String,
    pub(crate) last_sequence_number: i64,
    pub(crate) last_updated_ms: i64,
    pub(crate) last_column_id: i32,
    pub(crate) current_schema_id: i64,
    pub(crate) schemas: Vec<Value>,
    pub(crate) partition_specs: Vec<Value>,
    pub(crate) properties: Properties,
    #[serde(skip_serializing_if = "Option::is_none")]
    current_snapshot_id: Option<i64>,
    pub(crate) refs: BTreeMap<String, Value>,
    pub(crate) snapshots: Vec<Snapshot>,
    snapshot_log: Vec<Value>,
    pub(crate) metadata_log: Vec<Value>,
    #[serde(flatten)]
    other: Map<String, Value>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub(crate) struct Snapshot {
    pub(crate) snapshot_id: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) parent_snapshot_id: Option<i64>,
    pub(crate) sequence_number: i64,
    pub(crate) timestamp_ms: i64,
    pub(crate) manifest_list: String,
    pub(crate) summary: Properties,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) schema_id: Option<i64>,
    #[serde(flatten)]
    pub(crate) other: Map<String, Value>,
}

/// What a catalog is asked to commit.
#[derive(Default)]
pub(crate) struct Update {
    pub(crate) now_ms: i64,
    /// The next schema, and the last column id with it.
    pub(crate) schema: Option<(Value, i32)>,
    /// A partition spec to add. The default one stays.
    pub(crate) spec: Option<Value>,
    pub(crate) properties: Properties,
    /// The next snapshot of the main branch.
    pub(crate) snapshot: Option<Snapshot>,
    /// The name of a new tag, and its reference.
    pub(crate) tag: Option<(String, Value)>,
    /// The names of branches and tags to remove.
    pub(crate) expired_refs: BTreeSet<String>,
    pub(crate) expired: BTreeSet<i64>,
}

impl NewTable {
    pub(crate) fn schema_json(&self) -> Value {
        json!({ "type": "struct", "schema-id": 0, "fields": self.schema.fields })
    }

    pub(crate) fn spec_json(&self) -> Value {
        json!({ "spec-id": 0, "fields": self.partition_fields })
    }
}

impl Metadata {
    pub(crate) fn new(new: &NewTable, table_uuid: Uuid, location: String, now_ms: i64) -> Metadata {
        let last_partition_id = new.partition_fields.iter().map(|field| field.field_id).max();
        let other = [
            ("default-spec-id", json!(0)),
            ("last-partition-id", json!(last_partition_id.unwrap_or(999))),
            ("default-sort-order-id", json!(0)),
            ("sort-orders", json!([{ "order-id": 0, "fields": [] }])),
        ];
        Metadata {
            format_version: 2,
            table_uuid,
            location,
            last_updated_ms: now_ms,
            last_column_id: new.schema.highest_id(),
            schemas: vec![new.schema_json()],
            partition_specs: vec![new.spec_json()],
            properties: new.properties.clone(),
            other: other.into_iter().map(|(key, value)| (key.to_owned(), value)).collect(),
            ..Metadata::default()
        }
    }

    pub(crate) fn snapshot(&self, id: i64) -> Option<&Snapshot> {
        self.snapshots.iter().rfind(|snapshot| snapshot.snapshot_id == id)
    }

    pub(crate) fn current(&self) -> Option<&Snapshot> {
        self.snapshot(self.current_snapshot_id?)
    }

    /// `head` and its ancestors that have not expired, newest first.
    pub(crate) fn ancestry<'a>(
        &'a self,
        head: Option<&'a Snapshot>,
    ) -> impl Iterator<Item = &'a Snapshot> {
        let mut from = self.snapshots.len();
        let parent = move |child: &&Snapshot| {
            // A parent mostly stands right before its child, and a table may keep many thousands.
            let id = child.parent_snapshot_id?;
            let mut places = (0..from).rev().chain(from..self.snapshots.len());
            from = places.find(|it| self.snapshots[*it].snapshot_id == id)?;
            Some(&self.snapshots[from])
        };
        std::iter::successors(head, parent).take(self.snapshots.len())
    }

    /// The current schema; null if there is none.
    pub(crate) fn schema(&self) -> &Value {
        let is_current = |schema: &&Value| schema["schema-id"] == self.current_schema_id;
        self.schemas.iter().find(is_current).unwrap_or(&Value::Null)
    }

    /// `schema` with the id that a catalog will give it: that of an equal one, or the next.
    pub(crate) fn numbered(&self, schema: &Schema) -> Value {
        let is_equal = |json: &&Value| Schema::deserialize(*json).is_ok_and(|it| it == *schema);
        self.schemas.iter().find(is_equal).cloned().unwrap_or_else(|| {
            let mut next = self.schema().clone();
            next["schema-id"] = self.last_schema_id().unwrap_or(0).saturating_add(1).into();
            next["fields"] = json!(schema.fields);
            next
        })
    }

    /// The paths of its earlier versions, and of the statistics that other programs have computed.
    pub(crate) fn side_files(&self) -> impl Iterator<Item = &str> {
        let lists = ["statistics", "partition-statistics"]
            .into_iter()
            .filter_map(|it| self.other.get(it)?.as_array());
        let statistics = lists.flatten().map(|it| &it["statistics-path"]);
        self.metadata_log
            .iter()
            .map(|it| &it["metadata-file"])
            .chain(statistics)
            .filter_map(Value::as_str)
    }

    pub(crate) fn next_spec(&self, fields: &[PartitionField]) -> Value {
        let last = self.partition_specs.iter().filter_map(|it| it["spec-id"].as_i64()).max();
        json!({ "spec-id": last.unwrap_or(0).saturating_add(1), "fields": fields })
    }

    /// The main branch with its settings, moved to `snapshot`.
    pub(crate) fn main_at(&self, snapshot: &Snapshot) -> Value {
        let main = self.refs.get(MAIN).filter(|main| main.is_object()).cloned();
        let mut main = main.unwrap_or_else(|| json!({ "type": "branch" }));
        main["snapshot-id"] = snapshot.snapshot_id.into();
        main
    }

    /// The next version. `file` holds this one.
    pub(crate) fn updated(&self, file: &str, update: &Update) -> Metadata {
        let mut next = self.clone();
        next.last_updated_ms = update.now_ms;
        next.metadata_log
            .push(json!({ "timestamp-ms": self.last_updated_ms, "metadata-file": file }));
        let excess = next.metadata_log.len().saturating_sub(EARLIER_VERSIONS_MAX.into());
        next.metadata_log.drain(..excess);
        next.properties.extend(update.properties.clone());
        next.partition_specs.extend(update.spec.clone());
        next.refs.retain(|name, _| !update.expired_refs.contains(name));
        next.refs.extend(update.tag.clone());
        if let Some((schema, last_column_id)) = &update.schema {
            if !next.schemas.contains(schema) {
                next.schemas.push(schema.clone());
            }
            next.current_schema_id = schema["schema-id"].as_i64().unwrap_or_default();
            next.last_column_id = *last_column_id;
        }
        if let Some(snapshot) = &update.snapshot {
            let Snapshot { snapshot_id, timestamp_ms, .. } = *snapshot;
            next.last_sequence_number = snapshot.sequence_number;
            next.current_snapshot_id = Some(snapshot_id);
            next.refs.insert(MAIN.to_owned(), self.main_at(snapshot));
            next.snapshot_log
                .push(json!({ "timestamp-ms": timestamp_ms, "snapshot-id": snapshot_id }));
            next.snapshots.push(snapshot.clone());
        }
        if !update.expired.is_empty() {
            next.remove_snapshots(&update.expired);
        }
        next
    }

    fn remove_snapshots(&mut self, ids: &BTreeSet<i64>) {
        self.snapshots.retain(|snapshot| !ids.contains(&snapshot.snapshot_id));
        // A gap in the log would give a reader the wrong snapshot for a time.
        let is_gone = |it: &Value| it["snapshot-id"].as_i64().is_some_and(|id| ids.contains(&id));
        if let Some(last) = self.snapshot_log.iter().rposition(is_gone) {
            self.snapshot_log.drain(..=last);
        }
        let mut used = set_of(self.snapshots.iter().map(|it| it.schema_id));
        // The last one stays, so that no id is given twice.
        used.extend([Some(self.current_schema_id), self.last_schema_id()]);
        self.schemas.retain(|schema| used.contains(&schema["schema-id"].as_i64()));
    }

    fn last_schema_id(&self) -> Option<i64> {
        self.schemas.iter().filter_map(|schema| schema["schema-id"].as_i64()).max()
    }
}
