//! The names of tables and of their files (docs/formats/tables.md). A file's name says which table wrote it, and until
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
    let name: String = topic.chars().map(plain).take(NAME_CHARS_MAX).collect();
    if name == topic && name.chars().any(|c| c != '.') {
        return name;
    }
    with_checksum(name, topic)
}

/// Whether Glue and S3 Tables both take `name` for a table or a namespace.
pub(crate) fn is_aws_name(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    let fits = (1..=NAME_CHARS_MAX).contains(&name.len());
    fits && name.chars().all(is_plain) && name.trim_matches('_') == name
}

/// The name of a topic's table in a catalog of AWS: its own, if AWS takes that.
pub(crate) fn aws_table_name(topic: &str) -> String {
    if is_aws_name(topic) {
        return topic.to_owned();
    }
    let plain = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '_' };
    with_checksum(topic.chars().map(plain).collect(), topic).trim_start_matches('_').to_owned()
}

/// Tells `name` from the names that other topics are changed to.
fn with_checksum(mut name: String, topic: &str) -> String {
    let suffix = format!("_{:08x}", crc32c::crc32c(topic.as_bytes()));
    name.truncate(NAME_CHARS_MAX - suffix.len());
    name + &suffix
}

/// The copy of a committed version, for readers without a catalog.
pub(crate) fn copy(version: i64) -> String {
    format!("metadata/v{version}.metadata.json")
}

/// The directory, beside the namespace, with the last pointer of each dropped table of this name.
pub(crate) fn dropped(name: &str) -> String {
    format!("dropped/{name}")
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
    fn any_topic_has_a_name_that_aws_takes() {
        assert_eq!(aws_table_name("orders_2"), "orders_2");
        assert_ne!(aws_table_name("Orders"), aws_table_name("ORDERS"));
        for topic in ["shop.Orders-2", "_a", "a_", "..", "größe", &"x".repeat(249)] {
            assert!(is_aws_name(&aws_table_name(topic)), "{topic}");
        }
    }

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
