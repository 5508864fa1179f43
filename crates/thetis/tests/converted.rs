//! Topics of Kafka through the library: gaps in the offsets, transactions, malformed batches.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, its functions too")]

use std::time::Duration;

use bytes::Bytes;
use thetis::walrus::Walrus;
use thetis::{Error, Offset, Stream, Thetis};
use thetis_catalog::{Format, TopicSpec};
use thetis_records::kafka::{Attributes, BatchBuilder, Codec, empty, end_marker};
use thetis_stream::Append;
use thetis_types::{Entry, EntryFormat, ErrorKind};

const ZSTD: Attributes = Attributes::new(Codec::Zstd);

/// Records at these places of a batch; each has its place as its time.
fn batch(attributes: Attributes, records: &[(i32, Option<&str>)]) -> Bytes {
    let mut batch = BatchBuilder::new(attributes).producer(7, 0, 0);
    for (at, value) in records {
        batch.push_at(*at, (*at).into(), Some(b"key"), value.map(str::as_bytes), &[]).unwrap();
    }
    batch.build().unwrap()
}

/// A topic with batches that each take so many offsets.
fn topic(thetis: &Thetis, policy: &str, batches: &[(u32, Bytes)]) -> Stream {
    let configs = [("cleanup.policy".to_owned(), policy.to_owned())].into();
    let spec = TopicSpec { name: "t".into(), partitions: 1, format: Format::Kafka, configs };
    let topic = thetis.catalog().create(spec).unwrap();
    for (record_count, payload) in batches.iter().cloned() {
        let entry =
            Entry { record_count, max_timestamp: 0, format: EntryFormat::KafkaBatch, payload };
        topic.partition(0).unwrap().append(&Append::of(entry)).unwrap().wait().unwrap();
    }
    assert!(thetis.partition("t", 1).unwrap().is_none());
    thetis.partition("t", 0).unwrap().unwrap()
}

#[test]
fn a_reader_crosses_the_gaps_of_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let thetis = Thetis::open(dir.path()).unwrap();
    let gone = (1_000_000, empty(1_000_000).unwrap());
    let left = (5, batch(ZSTD, &[(1, Some("a")), (4, None)]));
    let refused = topic(&thetis, "compact", &[gone.clone(), left, gone]).append("x");
    assert!(matches!(refused, Err(Error::NeedsKeys)));
    thetis.close().unwrap();
    for expected in [Some((1_000_001, 1, "a".into())), Some((1_000_004, 4, Bytes::new())), None] {
        let thetis = Thetis::open(dir.path()).unwrap();
        let reader = thetis.stream("t").unwrap().reader("r").unwrap();
        let read = reader.read_next().unwrap().map(|it| (it.offset.0, it.timestamp_ms, it.value));
        assert_eq!(read, expected);
        assert_eq!(reader.unread() == 0, expected.is_none());
    }
}

#[tokio::test]
async fn followers_skip_aborted_records_and_wait_at_open_ones() {
    let dir = tempfile::tempdir().unwrap();
    let thetis = Thetis::open(dir.path()).unwrap();
    let one = |value| (1, batch(ZSTD.transactional(), &[(0, Some(value))]));
    let end = |commits| (1, end_marker((7, 0), 0, commits, 0).unwrap());
    let stream =
        topic(&thetis, "delete", &[one("no"), end(false), one("yes"), end(true), one("open")]);
    stream.append("behind").unwrap();
    let mut follow = stream.follow(Offset(0)).unwrap();
    assert_eq!(follow.next().unwrap().unwrap().value, "yes");
    assert!(follow.next_within(Duration::from_millis(1)).is_none());
    stream.seal().unwrap();
    assert!(follow.next().is_none());
    assert!(stream.follow_async(Offset(3)).unwrap().next().await.is_none());
}

#[test]
fn a_malformed_batch_is_an_error_when_it_is_next() {
    let dir = tempfile::tempdir().unwrap();
    let thetis = Thetis::open(dir.path()).unwrap();
    // The second claims an offset outside of itself.
    let stream = topic(&thetis, "delete", &[0, 9, 0].map(|at| (1, batch(ZSTD, &[(at, None)]))));
    let read = |from| {
        let records = stream.read(Offset(from)).unwrap();
        Vec::from_iter(records.map(|it| it.map(|it| it.offset.0).map_err(|it| it.kind())))
    };
    assert_eq!(read(0), [Ok(0), Err(ErrorKind::Corrupt)]);
    assert_eq!(read(2), [Ok(2)]);
}

#[test]
fn walrus_does_not_consume_topics_of_kafka() {
    let dir = tempfile::tempdir().unwrap();
    let walrus = Walrus::builder().data_dir(dir.path().into()).build().unwrap();
    topic(walrus.thetis(), "delete", &[(1, batch(ZSTD, &[(0, None)]))]);
    assert!(walrus.read_next("t", true).is_err() && walrus.append_for_topic("t", b"x").is_err());
}
