//! The names of new columns.

use std::collections::BTreeSet;

use thetis_iceberg::Field;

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

    /// Takes a free name that is close to `wanted`. Readers split paths at dots, and disagree on other punctuation.
    pub(super) fn take(&mut self, wanted: &str) -> String {
        let wanted = if wanted.is_empty() { "_" } else { wanted };
        let plain = wanted.chars().map(|it| if it.is_alphanumeric() { it } else { '_' });
        let plain = String::from_iter(plain.take(NAME_CHARS_MAX));
        let mut name = plain.clone();
        let mut number = 1;
        while !self.0.insert(name.to_lowercase()) {
            number += 1;
            name = format!("{plain}_{number}");
        }
        name
    }
}
