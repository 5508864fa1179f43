//! The stored form of a deletion.

use super::*;
use crate::record::TOPICS;
use bytes::Bytes;

#[test]
fn golden_bytes_read_back() {
    let topic = Bytes::from_static(include_bytes!("../../golden/topic-record-v1.bin"));
    let record = DeletionRecord {
        topic: TOPICS.decode(&topic).unwrap(),
        deleted_ms: 7,
        after: None,
        pending: ["kafka".to_owned(), "pulsar".to_owned()].into(),
    };
    let golden = Bytes::from_static(include_bytes!("../../golden/topic-deletion-v1.bin"));
    assert_eq!(DELETIONS.decode(&golden).unwrap(), record);
    assert_eq!(DELETIONS.encode(&record), golden);
}
