//! How far the tables of topics have come, for retention and compaction, which wait for them. Nothing is stored here: until
//! the table service has read a table, all records count as missing from it.

use thetis_stream::Stream;
use thetis_types::{Offset, StreamId};

use crate::config::TableMode;
use crate::{Catalog, Topic};

impl Topic {
    /// Whether its settings ask for a table.
    #[must_use]
    pub fn has_table(&self) -> bool {
        self.config().table != TableMode::Off
    }
}

impl Catalog {
    /// Notes the first offset of a stream that its table still needs; `None` if that is no longer known.
    pub fn set_table_offset(&self, stream: StreamId, offset: Option<Offset>) {
        match offset {
            Some(offset) => self.table_offsets.lock().insert(stream, offset),
            None => self.table_offsets.lock().remove(&stream),
        };
    }

    /// The first offset of `stream` that the table of `topic` may still need; `None` without a table.
    #[must_use]
    pub fn table_offset(&self, topic: &Topic, stream: &Stream) -> Option<Offset> {
        topic.has_table().then(|| {
            let known = self.table_offsets.lock().get(&stream.id()).copied();
            known.unwrap_or_default().max(stream.trim_offset())
        })
    }
}
