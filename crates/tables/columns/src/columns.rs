//! A table's schema together with its stored mapping from columns to fields (docs/formats/tables.md).

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher as _};

use serde::{Deserialize, Serialize};
use thetis_iceberg::Schema;
use thetis_schema_formats::shape::{self, Shape};

use crate::shred::Source;
use crate::{Error, Extra, envelope, evolve};

/// The table property that has [`Columns::property`].
pub const PROPERTY: &str = "thetis.columns";
const VERSION: u32 = 1;

/// The columns of a table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Columns {
    pub(crate) schema: Schema,
    pub(crate) last_id: i32,
    pub(crate) mapping: Mapping,
    /// Whether the table is the copy of a database table.
    pub(crate) is_copy: bool,
}

/// What Iceberg's schema does not say about columns, by their ids.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Mapping {
    version: u32,
    pub(crate) origins: BTreeMap<i32, Origin>,
    /// Strings that are JSON text.
    pub(crate) json: BTreeSet<i32>,
    /// Structs of the branches of a union.
    pub(crate) unions: BTreeSet<i32>,
    /// The column for values with a field that found no room.
    pub(crate) overflow: Option<i32>,
    /// The unit of each column whose values have one and are not converted. None until [`Columns::adopt`] in a table of 0.3.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) units: Option<BTreeMap<i32, String>>,
    /// In a copy: since when a column has the name of its field, in microseconds.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) named_since: BTreeMap<i32, i64>,
}

/// The field whose values a column has.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Origin {
    /// Its first name, then its other names and aliases.
    pub(crate) names: Vec<String>,
    /// Its number, for each Protobuf message at the root that has it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) numbers: BTreeMap<String, u32>,
    /// The names that it was renamed from.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) former: BTreeSet<String>,
    /// Set if it took the former name of another field: its signature, or empty if both have the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) reuses: Option<String>,
}

/// How the values of one schema become rows. It serves until the table's schema changes.
#[derive(Clone, Debug)]
pub struct Plan {
    /// One for each column at the top level.
    pub(crate) sources: Vec<Source>,
    pub(crate) fingerprint: u64,
    /// The error of each row, if a field may belong to another column.
    pub(crate) doubt: Option<String>,
}

impl Default for Columns {
    fn default() -> Columns {
        Columns::new()
    }
}

impl Columns {
    /// The columns to create a table with: only `_thetis`.
    #[must_use]
    pub fn new() -> Columns {
        let schema = Schema { fields: vec![envelope::field()] };
        let mapping =
            Mapping { version: VERSION, units: Some(BTreeMap::new()), ..Mapping::default() };
        Columns { last_id: schema.highest_id(), schema, mapping, is_copy: false }
    }

    /// The columns of an existing table.
    ///
    /// # Errors
    /// Another program has changed it so that rows cannot be written.
    pub fn load(schema: &Schema, last_id: i32, property: Option<&str>) -> Result<Columns, Error> {
        envelope::source(schema)?;
        if let Some(field) = schema.fields.iter().find(|it| it.required && it.id != envelope::ID) {
            let why = format!("the column {:?} is required; make it optional", field.name);
            return Err(Error::Schema(why));
        }
        let mapping = property.map_or_else(|| Ok(Columns::new().mapping), serde_json::from_str);
        let mapping = mapping.ok().filter(|it| it.version == VERSION).ok_or_else(|| {
            Error::Schema(format!(
                "the table property {PROPERTY} is damaged or from a later release; \
                 upgrade this node, or remove the property to match columns by name"
            ))
        })?;
        let last_id = last_id.max(schema.highest_id());
        Ok(Columns { schema: schema.clone(), last_id, mapping, is_copy: false })
    }

    /// The same, for the copy of a database table if `is_copy`.
    #[must_use]
    pub fn of_copy(self, is_copy: bool) -> Columns {
        Columns { is_copy, ..self }
    }

    /// Whether the units of its columns are unknown, because 0.3.0 has made them.
    #[must_use]
    pub fn lacks_units(&self) -> bool {
        self.mapping.units.is_none()
    }

    /// Gives such columns the units of the shape that was last written to them, so that its values go on as before.
    pub fn adopt(&mut self, last: Option<&Shape>) {
        if let Some(shape) = last.filter(|_| self.lacks_units()) {
            evolve::bind(self, shape, true);
        }
        self.mapping.units.get_or_insert_default();
    }

    /// The id of an optional member of `_thetis`, if the table has it.
    #[must_use]
    pub fn extra_id(&self, extra: Extra) -> Option<i32> {
        extra.id(&self.schema)
    }

    /// Adds an optional member to `_thetis`. Returns whether it was missing.
    pub fn add_extra(&mut self, extra: Extra) -> bool {
        extra.add(&mut self.schema, &mut self.last_id)
    }

    /// Where a field has columns of several types, gives its name to the one for `shape`, unless another has had it since a
    /// later time. Returns whether anything has changed.
    pub fn make_current(&mut self, shape: &Shape, micros: i64) -> bool {
        let Ok((sources, _)) = self.pass(Some(shape)) else { return false };
        evolve::make_current(self, &sources, micros)
    }

    /// Iceberg's schema.
    #[must_use]
    pub fn schema(&self) -> &Schema {
        &self.schema
    }

    /// The value of [`PROPERTY`], to be committed together with the schema.
    #[must_use]
    pub fn property(&self) -> String {
        serde_json::to_string(&self.mapping).expect("its keys are strings and numbers")
    }

    /// Makes room for values of `shape`, or for raw ones. Returns whether the schema or the property has changed.
    pub fn evolve(&mut self, shape: Option<&Shape>) -> bool {
        let mut has_changed = false;
        // A name that one field adds can attract another field in the next pass. Passes only add, and within limits.
        while let Err(evolved) = self.pass(shape) {
            *self = *evolved;
            has_changed = true;
        }
        has_changed
    }

    /// The plan for values of `shape`, or for raw ones; `None` if they need [`Columns::evolve`] first.
    #[must_use]
    pub fn plan(&self, shape: Option<&Shape>) -> Option<Plan> {
        let (sources, doubt) = self.pass(shape).ok()?;
        Some(Plan { sources, fingerprint: self.fingerprint(), doubt })
    }

    /// The sources of these columns and any doubt about them, or else other columns that come closer to `shape`.
    fn pass(&self, shape: Option<&Shape>) -> Result<(Vec<Source>, Option<String>), Box<Columns>> {
        let raw = Shape { types: vec![shape::Type::Bytes], ..Shape::default() };
        let mut evolved = self.clone();
        let bound = evolve::bind(&mut evolved, shape.unwrap_or(&raw), false);
        if evolved == *self { Ok(bound) } else { Err(Box::new(evolved)) }
    }

    pub(crate) fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        hasher.write(format!("{:?}", self.schema).as_bytes());
        hasher.finish()
    }
}
