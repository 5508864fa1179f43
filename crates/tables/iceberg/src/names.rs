//! The names of tables and of their files (docs/formats/iceberg.md). A file's name says which table wrote it, and until
//! when it can still be committed.

use thetis_types::clock::Entropy;
use uuid::Uuid;

/// The namespace of all tables in the built-in catalog, and by default in a foreign one.
pub const NAMESPACE: &str = "thetis";

/// Characters of a table's name. With a suffix it must fit into the name of a directory.
const NAME_CHARS_MAX: usize = 200;

/// Holds the number of the current version.
pub(crate) const HINT: &str = "metadata/version-hint.text";

/// The name of a topic's table: its own, if that can name a directory.
#[must_use]
pub fn table_name(topic: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() || "._-".contains(c) { c } else { '_' };
    let mut name: String = topic.chars().map(plain).take(NAME_CHARS_MAX).collect();
    if name == topic && name.chars().any(|c| c != '.') {
        return name;
    }
    let suffix = format!("_{:08x}", crc32c::crc32c(topic.as_bytes()));
    name.truncate(NAME_CHARS_MAX - suffix.len());
    name + &suffix
}

/// The copy of a committed version, for readers without a catalog.
pub(crate) fn copy(version: i64) -> String {
    format!("metadata/v{version}.metadata.json")
}

/// The inverse of [`copy`].
pub(crate) fn version_of_copy(name: &str) -> Option<i64> {
    name.strip_prefix("metadata/v")?.strip_suffix(".metadata.json")?.parse().ok()
}

/// What the name of one of our files says.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stamp {
    /// Parquet, written at this time in milliseconds since 1970.
    Data(i64),
    /// A manifest or manifest list, for the snapshot with this sequence number.
    Manifest(i64),
    /// A metadata file, for this version.
    Metadata(i64),
}

impl Stamp {
    /// A new name.
    pub(crate) fn name(self, table: Uuid, entropy: &dyn Entropy) -> String {
        let (directory, number, ending) = match self {
            Stamp::Data(ms) => ("data", ms, "parquet"),
            Stamp::Manifest(sequence) => ("metadata", sequence, "avro"),
            Stamp::Metadata(version) => ("metadata", version, "metadata.json"),
        };
        format!("{directory}/{number:05}-{}-{:016x}.{ending}", tag(table), entropy.next_u64())
    }

    /// `None` for a file of another program or another table.
    pub(crate) fn of(name: &str, table: Uuid) -> Option<Stamp> {
        let (directory, file) = name.split_once('/')?;
        let (number, rest) = file.split_once('-')?;
        let (_, ending) = rest.strip_prefix(&tag(table))?.strip_prefix('-')?.split_once('.')?;
        let number = number.parse().ok()?;
        match (directory, ending) {
            ("data", "parquet") => Some(Stamp::Data(number)),
            ("metadata", "avro") => Some(Stamp::Manifest(number)),
            ("metadata", "metadata.json") => Some(Stamp::Metadata(number)),
            _ => None,
        }
    }
}

/// The end of the UUID, as some catalogs put the time at its start.
fn tag(table: Uuid) -> String {
    format!("{:012x}", table.as_u128() & 0xffff_ffff_ffff)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_topic_has_a_name_that_fits_a_directory() {
        assert_eq!(table_name("shop.orders-2"), "shop.orders-2");
        assert_ne!(table_name("a/b"), table_name("a:b"));
        for topic in ["..", "a/../b", "größe", &"x".repeat(249)] {
            let name = table_name(topic);
            assert!(name.len() <= NAME_CHARS_MAX && !name.contains('/'));
            assert!(thetis_object::ObjectKey::new(name).is_ok());
        }
    }
}
