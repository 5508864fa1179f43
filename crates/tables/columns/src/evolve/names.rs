//! The names of new columns, and the cases in which a column gives up its name.

use std::collections::BTreeSet;

use thetis_iceberg::{Field, Type};

use crate::columns::{Columns, Mapping};
use crate::shred::Source;

/// Characters of a field's name that its column's name keeps.
const NAME_CHARS_MAX: usize = 120;
/// The names of our partition fields, and of the columns that readers add.
const RESERVED: [&str; 10] = [
    "_thetis",
    "_thetis_day",
    "_thetis_partition",
    "_file",
    "_pos",
    "_deleted",
    "_spec_id",
    "_partition",
    "_row_id",
    "_last_updated_sequence_number",
];

/// The names that are taken in one struct. SQL ignores their case.
pub(super) struct Names(BTreeSet<String>);

impl Names {
    pub(super) fn of(columns: &[Field]) -> Names {
        let names = columns.iter().map(|it| it.name.as_str()).chain(RESERVED);
        Names(names.map(str::to_lowercase).collect())
    }

    /// The name for the first column of a field.
    pub(super) fn claim(
        &mut self,
        field: &str,
        siblings: &mut [Field],
        mapping: &Mapping,
    ) -> String {
        if self.vacate(field, siblings, mapping) { field.to_owned() } else { self.take(field) }
    }

    /// A column that has the name `field` only because we had to change its own gets another, so that a query for a field
    /// never finds the values of a different one. Returns whether there was one.
    pub(super) fn vacate(
        &mut self,
        field: &str,
        siblings: &mut [Field],
        mapping: &Mapping,
    ) -> bool {
        let lower = field.to_lowercase();
        let is_holder = |it: &&mut Field| {
            let names = mapping.origins.get(&it.id).map_or(&[][..], |origin| &origin.names);
            names.first().is_some_and(|own| *own != it.name && it.name.starts_with(&plain(own)))
                && it.name.to_lowercase() == lower
                && !names.iter().any(|own| own == field)
        };
        let may_be_held = self.0.contains(&lower) && plain(field) == field;
        let holder = may_be_held.then(|| siblings.iter_mut().find(is_holder)).flatten();
        holder.map(|it| it.name = self.take(&it.name)).is_some()
    }

    /// Takes a free name that is close to `wanted`.
    pub(super) fn take(&mut self, wanted: &str) -> String {
        let plain = plain(wanted);
        let mut name = plain.clone();
        let mut number = 1;
        while !self.0.insert(name.to_lowercase()) {
            number += 1;
            name = format!("{plain}_{number}");
        }
        name
    }
}

/// Readers split paths at dots, and disagree on other punctuation.
fn plain(name: &str) -> String {
    let name = if name.is_empty() { "_" } else { name };
    name.chars()
        .map(|it| if it.is_alphanumeric() { it } else { '_' })
        .take(NAME_CHARS_MAX)
        .collect()
}

fn first_name<'a>(mapping: &'a Mapping, column: &Field) -> Option<&'a str> {
    mapping.origins.get(&column.id)?.names.first().map(String::as_str)
}

/// What tells a column from the others of its field.
pub(super) fn suffix(mapping: &Mapping, column: &Field) -> String {
    match &column.r#type {
        _ if mapping.json.contains(&column.id) => "json".to_owned(),
        _ if mapping.unions.contains(&column.id) => "union".to_owned(),
        Type::Decimal { .. } => "decimal".to_owned(),
        other => other.to_string(),
    }
}

/// See [`Columns::make_current`]. Partitions are read at different speeds, so an older shape may come after a newer one.
pub(crate) fn make_current(columns: &mut Columns, sources: &[Source], micros: i64) -> bool {
    let Columns { schema, mapping, .. } = columns;
    let fields = &mut schema.fields;
    let mut has_changed = false;
    for place in (0..fields.len()).filter(|it| !matches!(sources[*it], Source::Absent)) {
        let Some(field) = first_name(mapping, &fields[place]).map(str::to_owned) else { continue };
        let name = plain(&field);
        let holder = fields.iter().position(|it| it.name == name);
        let holder = holder.filter(|it| first_name(mapping, &fields[*it]) == Some(&field));
        let reuses = |at: usize| mapping.origins[&fields[at].id].reuses.is_some();
        let Some(holder) = holder.filter(|it| reuses(*it) == reuses(place)) else { continue };
        let since = mapping.named_since.get(&fields[holder].id).copied();
        if holder != place && matches!(sources[holder], Source::Absent) && since < Some(micros) {
            let suffix = suffix(mapping, &fields[holder]);
            fields[place].name.clone_from(&name);
            fields[holder].name = Names::of(fields).take(&format!("{name}_{suffix}"));
        } else if holder != place || since.is_some() {
            continue;
        }
        mapping.named_since.insert(fields[place].id, micros);
        has_changed = true;
    }
    has_changed
}
