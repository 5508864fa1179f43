//! Names that differ only in `.` and `_`. Apache Kafka has one name for both in its metrics, and so refuses the second topic.
//! The other protocols allow both, so this only finds them.

use crate::Catalog;

/// The characters that count as the same.
const ALIKE: [char; 2] = ['.', '_'];

impl Catalog {
    /// Another topic that is known here, and whose name differs from `name` only in `.` and `_`.
    #[must_use]
    pub fn find_colliding(&self, name: &str) -> Option<String> {
        let topics = self.topics.read();
        let mut parts = name.split(ALIKE);
        // The spellings of the parts so far with which some topic begins.
        let mut spellings = vec![parts.next()?.to_owned()];
        for part in parts {
            let longer = spellings.iter().flat_map(|it| ALIKE.map(|c| format!("{it}{c}{part}")));
            spellings = longer.filter(|it| topics.has_prefix(it)).collect();
        }
        spellings.into_iter().find(|it| it != name && topics.by_name(it).is_some())
    }
}
