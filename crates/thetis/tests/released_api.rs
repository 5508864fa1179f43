//! A program against the library as it was released with 0.1.0 to 0.5.0: every public item of it, with its
//! signature, fields, variants and traits, and at the end two programs that run. What is not here was not
//! promised (docs/compatibility.md).
//!
//! Lines are only added, when a release adds items; a line that must be changed or removed is a program of a
//! user that no longer builds.
#![expect(clippy::type_complexity, reason = "a signature is written out as a program meets it")]
#![expect(
    clippy::needless_update,
    reason = "settings may be added, and a program that says so goes on"
)]

use std::collections::{BTreeMap, HashMap};
use std::error::Error as StdError;
use std::fmt::{Debug, Display};
use std::future::{Future, IntoFuture};
use std::hash::Hash;
use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use thetis::walrus::{
    self, BlockPos, FsyncSchedule, PREFIX_META_SIZE, ReadConsistency, WalIndex, Walrus,
    WalrusBuilder,
};
use thetis::{
    Appending, AttemptId, Durability, Epoch, Error, Fate, Flush, Follow, FollowAsync, HeadVersion,
    Objects, Offset, OffsetRange, Opened, Options, Outcome, READER_BATCH_RECORDS_MAX,
    READER_NAME_BYTES_MAX, READERS_MAX, Reader, ReaderInfo, Receipt, Record, Records, RecoverError,
    Recovered, RecoveredPartition, RecoveredTopic, Retention, Saves, Session, Stream, SystemClock,
    SystemEntropy, Thetis, keyed_dir, recover,
};
// Types of the crates beneath that the signatures name.
use thetis_catalog::{
    Catalog, CatalogError, Configs, Format, Partitions, Topic, TopicId, TopicSpec,
};
use thetis_journal::{IoChoice, Journal, Recovery};
use thetis_object::ObjectStore;
use thetis_stream::{Lag, Materializing, OpenReport};
use thetis_types::clock::{Clock, Entropy};
use thetis_types::{ErrorKind, StreamId};
use thetis_wal::Reclaimed;

type Done<T> = Result<T, Error>;

/// A field has this type.
fn given<T>(_field: T) {}
fn shared<T: Send + Sync + 'static>() {}
fn handle<T: Clone + Send + Sync + 'static>() {}
fn value<T: Copy + Eq + Debug + Send + Sync + 'static>() {}
fn id<T: Copy + Ord + Hash + Default + Debug + Display + FromStr<Err = String> + Send + Sync>() {}
fn error<T: StdError + Send + Sync + 'static>() {}

#[test]
fn types_have_their_traits() {
    handle::<Thetis>();
    handle::<Stream>();
    handle::<Reader>();
    shared::<Records>();
    shared::<Follow>();
    shared::<FollowAsync>();
    shared::<Appending>();
    shared::<Walrus>();
    shared::<WalIndex>();
    shared::<Opened>();
    handle::<Objects>();
    handle::<Options>();
    value::<Flush>();
    value::<Saves>();
    value::<Retention>();
    value::<Durability>();
    value::<Outcome>();
    value::<Receipt>();
    value::<OffsetRange>();
    value::<Session>();
    value::<Fate>();
    value::<ReadConsistency>();
    value::<FsyncSchedule>();
    id::<Offset>();
    id::<Epoch>();
    id::<HeadVersion>();
    error::<Error>();
    error::<RecoverError>();

    fn equal<T: Clone + Eq + Debug + Send + Sync>() {}
    equal::<Record>();
    equal::<ReaderInfo>();
    equal::<RecoveredTopic>();
    equal::<RecoveredPartition>();
    equal::<BlockPos>();
    equal::<walrus::Entry>();

    fn attempt<T: Copy + Eq + Hash + Default + Debug + Display + FromStr<Err = String>>() {}
    attempt::<AttemptId>();
    fn level<T: Copy + Ord + Hash + Default + Display + FromStr<Err = String>>() {}
    level::<Durability>();
    fn default<T: Default>() {}
    default::<Options>();
    default::<Saves>();
    default::<Retention>();
    default::<OffsetRange>();
    default::<Recovered>();
    fn shown<T: Display + Hash>() {}
    shown::<Outcome>();
    shown::<OffsetRange>();
    fn builder<T: Clone + Debug + Default + Send + Sync>() {}
    builder::<WalrusBuilder>();
    fn debug<T: Debug>() {}
    debug::<Opened>();
    debug::<Recovered>();
    fn clock<T: Clock + Copy + Debug + Default>() {}
    clock::<SystemClock>();
    fn entropy<T: Entropy + Copy + Debug + Default>() {}
    entropy::<SystemEntropy>();
    fn records<T: Iterator<Item = Done<Record>> + Send>() {}
    records::<Records>();
    records::<Follow>();
    fn future<T: IntoFuture<Output = Done<Receipt>>>()
    where
        T::IntoFuture: Send + Unpin,
    {
    }
    future::<Appending>();
}

#[test]
fn the_directory_has_its_functions() {
    let _: fn(&'static Path) -> Done<Thetis> = Thetis::open;
    let _: fn(String) -> Done<Thetis> = Thetis::open;
    let _: fn(PathBuf, Options) -> Done<(Thetis, Opened)> = Thetis::open_with;
    let _: fn(&'static Path, &str) -> Done<Thetis> = Thetis::open_keyed;
    let _: fn(&'static Path, &str, Options) -> Done<(Thetis, Opened)> = Thetis::open_keyed_with;
    let _: fn(&Thetis, &str) -> Done<Stream> = Thetis::stream;
    let _: fn(&Thetis, &str) -> Done<Option<Stream>> = Thetis::find;
    let _: fn(&Thetis) -> Vec<String> = Thetis::names;
    let _: fn(&Thetis, &str) -> Done<()> = Thetis::delete;
    let _: fn(&Thetis) -> Done<Reclaimed> = Thetis::reclaim;
    let _: fn(Thetis) -> Done<()> = Thetis::close;
    let _: fn(&Thetis) -> &Arc<Catalog> = Thetis::catalog;
    let _: fn(&Thetis) -> &Journal = Thetis::journal;
    let _: fn(Options, Flush) -> Options = Options::flush;
    let _: fn(&'static Path, &str) -> Done<PathBuf> = keyed_dir;
    let _: fn(
        &Path,
        &dyn ObjectStore,
        BTreeMap<String, String>,
        fn(usize, u64),
    ) -> Result<Recovered, RecoverError> = recover;
    let _: fn(&Error) -> ErrorKind = Error::kind;
    let _: fn(&Error) -> Outcome = Error::outcome;
}

#[test]
fn a_stream_has_its_functions() {
    let _: fn(&Stream, &'static str) -> Done<Receipt> = Stream::append;
    let _: fn(&Stream, Vec<u8>) -> Done<Receipt> = Stream::append;
    let _: fn(&Stream, [&'static str; 2]) -> Done<Receipt> = Stream::append_batch;
    let _: fn(&Stream, Vec<Vec<u8>>) -> Done<Receipt> = Stream::append_batch::<Vec<u8>>;
    let _: fn(&Stream, Offset, &'static [u8]) -> Done<Receipt> = Stream::append_at;
    let _: fn(&Stream, &'static [u8]) -> Done<Appending> = Stream::start_append;
    let _: fn(&Stream, Vec<String>, Option<Offset>, Option<Session>, AttemptId) -> Done<Receipt> =
        Stream::append_with::<String>;
    let _: fn(&Stream) -> AttemptId = Stream::attempt;
    let _: fn(&Stream, AttemptId) -> Done<Fate> = Stream::recover_append;
    let _: fn(&Stream, Offset) -> Done<Records> = Stream::read;
    let _: fn(&Stream, Offset) -> Done<Follow> = Stream::follow;
    let _: fn(&Stream, Offset) -> Done<FollowAsync> = Stream::follow_async;
    let _: fn(&Stream) -> Offset = Stream::start;
    let _: fn(&Stream) -> Offset = Stream::end;
    let _: fn(&Stream, i64) -> Done<Option<Offset>> = Stream::offset_at;
    let _: fn(&Stream, Offset) -> Done<Offset> = Stream::trim;
    let _: fn(&Stream) -> Done<Offset> = Stream::seal;
    let _: fn(&Stream, Duration) -> Done<Session> = Stream::acquire;
    let _: fn(&Stream, Session, Duration) -> Done<()> = Stream::renew;
    let _: fn(&Stream, Session) -> Done<()> = Stream::release;
    let _: fn(&Stream, &str) -> Done<Reader> = Stream::reader;
    let _: fn(&Stream, &str, Saves) -> Done<Reader> = Stream::reader_with;
    let _: fn(&Stream) -> Vec<ReaderInfo> = Stream::readers;
    let _: fn(&Stream, &str) -> Done<()> = Stream::drop_reader;
    let _: fn(&Stream, bool) -> Done<()> = Stream::trim_when_read;
    let _: fn(&Stream) -> bool = Stream::is_trimmed_when_read;
    let _: fn(&Stream) -> Done<Offset> = Stream::trim_read;
    let _: fn(&Stream) -> Done<u64> = Stream::size_bytes;
    let _: fn(&Stream) -> Durability = Stream::durability;
    let _: fn(&Stream, Option<Durability>) -> Done<()> = Stream::set_durability;
    let _: fn(&Stream, Retention) -> Done<()> = Stream::set_retention;
    let _: fn(&Appending) -> OffsetRange = Appending::range;
    let _: fn(Appending) -> Done<Receipt> = Appending::wait;
    let _: fn(&mut Follow, Duration) -> Option<Done<Record>> = Follow::next_within;

    // Futures that a runtime with several threads takes.
    fn sent<T>(future: impl Future<Output = T> + Send) -> impl Future<Output = T> + Send {
        future
    }
    let _ = |stream: &'static Stream, follow: &'static mut FollowAsync| async move {
        let _: Done<Receipt> = sent(stream.append_async("one")).await;
        let _: Done<Receipt> = sent(stream.append_batch_async(["one", "two"])).await;
        let _: Option<Done<Record>> = sent(follow.next()).await;
    };
}

#[test]
fn a_reader_has_its_functions() {
    let _: fn(&Reader) -> &str = Reader::name;
    let _: fn(&Reader) -> Done<Option<Record>> = Reader::read_next;
    let _: fn(&Reader, usize) -> Done<Vec<Record>> = Reader::read_batch;
    let _: fn(&Reader) -> Done<Option<Record>> = Reader::peek;
    let _: fn(&Reader, usize) -> Done<Vec<Record>> = Reader::peek_batch;
    let _: fn(&Reader, Offset) -> Done<()> = Reader::seek;
    let _: fn(&Reader) -> Done<()> = Reader::save;
    let _: fn(&Reader) -> Offset = Reader::position;
    let _: fn(&Reader) -> Offset = Reader::saved;
    let _: fn(&Reader) -> u64 = Reader::unread;
    let limits: [usize; 3] = [READER_BATCH_RECORDS_MAX, READER_NAME_BYTES_MAX, READERS_MAX];
    assert_eq!(limits, [65_536, 249, 1_000]);
}

#[test]
fn walrus_has_its_functions() {
    type Opening = io::Result<Walrus>;
    let _: fn() -> Opening = Walrus::new;
    let _: fn(ReadConsistency) -> Opening = Walrus::with_consistency;
    let _: fn(ReadConsistency, FsyncSchedule) -> Opening = Walrus::with_consistency_and_schedule;
    let _: fn(&str) -> Opening = Walrus::new_for_key;
    let _: fn(&str, ReadConsistency) -> Opening = Walrus::with_consistency_for_key;
    let _: fn(&str, ReadConsistency, FsyncSchedule) -> Opening =
        Walrus::with_consistency_and_schedule_for_key;
    let _: fn() -> WalrusBuilder = Walrus::builder;
    let _: fn(&Walrus, &str, &[u8]) -> io::Result<()> = Walrus::append_for_topic;
    let _: fn(&Walrus, &str, &[&[u8]]) -> io::Result<()> = Walrus::batch_append_for_topic;
    let _: fn(&Walrus, &str, bool) -> io::Result<Option<walrus::Entry>> = Walrus::read_next;
    let _: fn(&Walrus, &str, usize, bool, Option<u64>) -> io::Result<Vec<walrus::Entry>> =
        Walrus::batch_read_for_topic;
    let _: fn(&Walrus, &str) -> u64 = Walrus::get_topic_entry_count;
    let _: fn(&Walrus) -> HashMap<String, u64> = Walrus::get_topic_entry_counts;
    let _: fn(&Walrus, &str) -> u64 = Walrus::get_topic_size;
    let _: fn(&Walrus) -> Vec<String> = Walrus::list_topics;
    let _: fn(&Walrus, &str) -> io::Result<()> = Walrus::delete_topic;
    let _: [fn(&Walrus, &str); 2] = [Walrus::mark_topic_dirty, Walrus::mark_topic_clean];
    let _: fn(&Walrus, &str) -> bool = Walrus::topic_is_clean;
    let _: fn(&Walrus) -> &Thetis = Walrus::thetis;
    let _: fn() -> WalrusBuilder = WalrusBuilder::new;
    let _: fn(WalrusBuilder, PathBuf) -> WalrusBuilder = WalrusBuilder::data_dir;
    let _: fn(WalrusBuilder, &str) -> WalrusBuilder = WalrusBuilder::key;
    let _: fn(WalrusBuilder, ReadConsistency) -> WalrusBuilder = WalrusBuilder::consistency;
    let _: fn(WalrusBuilder, FsyncSchedule) -> WalrusBuilder = WalrusBuilder::fsync_schedule;
    let _: fn(WalrusBuilder) -> Opening = WalrusBuilder::build;
    let _: fn(&str) -> io::Result<WalIndex> = WalIndex::new;
    let _: fn(&mut WalIndex, String, u64, u64) -> io::Result<()> = WalIndex::set;
    let _: for<'a> fn(&'a WalIndex, &str) -> Option<&'a BlockPos> = WalIndex::get;
    let _: fn(&mut WalIndex, &str) -> io::Result<Option<BlockPos>> = WalIndex::remove;
    let _: fn(&Walrus, &str) -> u64 = walrus::topic_entry_count;
    let _: fn(&Walrus) -> HashMap<String, u64> = walrus::topic_entry_counts;
    let _: [fn(); 2] = [walrus::enable_fd_backend, walrus::disable_fd_backend];
    let size: usize = PREFIX_META_SIZE;
    assert_eq!(size, 256);
}

/// Structs that are built with all of their fields, and taken apart so: a new field would break both. Only the
/// reports `Opened` and `Recovered` may get more.
#[test]
fn structs_are_built_from_the_same_fields() {
    let options = Options {
        durability: Durability::Os,
        topic_defaults: BTreeMap::from([("retention.ms".to_owned(), "-1".to_owned())]),
        journal: thetis_journal::Options::default(),
        objects: None,
    };
    let Options { durability, topic_defaults: _, journal: _, objects: None } = options else {
        panic!("no objects were given")
    };
    let _ = |store: Arc<dyn ObjectStore>| Objects {
        store,
        options: thetis_wal::object::Options::default(),
        materializing: Materializing::default(),
    };
    let _ = |Opened { recovery, streams, .. }| {
        let _: (Recovery, OpenReport) = (recovery, streams);
    };
    let _ = Retention { age: Some(Duration::ZERO), bytes: Some(1) };
    let Record { offset, timestamp_ms, value } =
        Record { offset: Offset(1), timestamp_ms: 5_i64, value: bytes::Bytes::new() };
    let range = OffsetRange { start: offset, end: Offset(2) };
    let ReaderInfo { name, position, saved, unread } =
        ReaderInfo { name: String::new(), position: offset, saved: offset, unread: 3_u64 };
    let partition = RecoveredPartition { range, gaps: vec![range] };
    let topic = RecoveredTopic { name, partitions: vec![partition] };
    #[expect(clippy::unneeded_wildcard_pattern, reason = "it shows that these fields exist")]
    let Recovered { objects: 0, bytes: 0, topics: _, unclaimed: _, damaged: _, .. } =
        (Recovered { topics: vec![topic], ..Default::default() })
    else {
        panic!("nothing was recovered")
    };
    let Receipt { stream, range, version, epoch, durability } = Receipt {
        stream: StreamId(1),
        range,
        version: HeadVersion(2),
        epoch: Epoch(3),
        durability,
    };
    let AttemptId { since: _, nonce: 0 } = AttemptId::NONE else { panic!("it has no nonce") };
    let Session { epoch, token: 4 } = (Session { epoch, token: 4 }) else { panic!("it has 4") };
    let entry = walrus::Entry { data: value.to_vec() };
    let BlockPos { cur_block_idx: 1, cur_block_offset: 2 } =
        (BlockPos { cur_block_idx: 1, cur_block_offset: 2 })
    else {
        panic!("as it was built")
    };
    let shown = format!("{stream} {range} {version} {epoch} {durability} {position} {saved}");
    assert_eq!(shown, "s1 [o1, o2) v2 e3 os o1 o1");
    assert_eq!((timestamp_ms, unread, entry.data), (5, 3, Vec::new()));
}

/// Enums that a program may match without a last arm for the rest: a new variant would break it.
#[test]
fn enums_have_the_same_variants() {
    let _ = |flush| match flush {
        Flush::Each | Flush::Every(Duration::ZERO) | Flush::Every(_) | Flush::Never => {}
    };
    let _ = |saves| match saves {
        Saves::Each | Saves::Every { records: 0_u32, interval: None } | Saves::Every { .. } => {}
    };
    let _ = |level| match level {
        Durability::Memory | Durability::Os | Durability::Disk => {}
    };
    let _ = |outcome| match outcome {
        Outcome::NotCommitted | Outcome::MayHaveCommitted | Outcome::Committed => {}
    };
    let _ = |fate| match fate {
        Fate::Committed(OffsetRange { .. }) | Fate::NotCommitted | Fate::Trimmed(Offset(_)) => {}
    };
    let _ = |consistency| match consistency {
        ReadConsistency::StrictlyAtOnce | ReadConsistency::AtLeastOnce { persist_every: 0_u32 } => {
        }
        ReadConsistency::AtLeastOnce { .. } => {}
    };
    let _ = |schedule| match schedule {
        FsyncSchedule::Milliseconds(0_u64) | FsyncSchedule::Milliseconds(_) => {}
        FsyncSchedule::SyncEach | FsyncSchedule::NoFsync => {}
    };
    let _ = |kind| match kind {
        ErrorKind::Invalid | ErrorKind::NotFound | ErrorKind::Exists | ErrorKind::Conflict => {}
        ErrorKind::Fenced | ErrorKind::Trimmed | ErrorKind::Sealed | ErrorKind::Throttled => {}
        ErrorKind::Unavailable | ErrorKind::Corrupt | ErrorKind::Internal => {}
    };
    let _ = |error: RecoverError| match error {
        RecoverError::Occupied { path } => given::<String>(path),
        RecoverError::Survey(_) | RecoverError::Topics(_) | RecoverError::Empty => {}
        RecoverError::Store(error) => given::<Error>(error),
    };
}

/// Errors may get new variants; those that there are keep their fields.
#[test]
fn errors_have_their_variants() {
    let _ = |error: Error| match error {
        Error::Directory { path, source } => given::<(String, io::Error)>((path, source)),
        Error::Key { key, max } => given::<(String, usize)>((key, max)),
        Error::Trimmed { at, start } => given::<[Offset; 2]>([at, start]),
        Error::PastEnd { at, end } => given::<[Offset; 2]>([at, end]),
        Error::Framing { offset } | Error::Foreign { offset } => given::<Offset>(offset),
        Error::BucketInUse { path: text }
        | Error::NotPlain { name: text }
        | Error::NoReader { name: text } => given::<String>(text),
        Error::Partitioned { name, partitions } => given::<(String, u32)>((name, partitions)),
        Error::ReaderName { name, fault } => given::<(String, &'static str)>((name, fault)),
        Error::ReaderRecord { key, detail } => given::<[String; 2]>([key, detail]),
        Error::TooManyReaders { max: size } | Error::RecordTooLarge { bytes: size } => {
            given::<usize>(size);
        }
        Error::Thread { source } => given::<io::Error>(source),
        Error::Bucket { source: _ } | Error::EmptyBatch | Error::TooManyRecords => {}
        Error::Journal(_) | Error::Meta(_) | Error::Objects(_) | Error::Open(_) => {}
        Error::Catalog(_) | Error::Append(_) | Error::Read(_) | Error::Stream(_) => {}
        _ => {}
    };
    let empty = Error::EmptyBatch;
    assert_eq!((empty.kind(), empty.outcome()), (ErrorKind::Invalid, Outcome::NotCommitted));
}

/// Settings of the crates beneath are taken by name, the others left as they are.
#[test]
fn nested_settings_have_their_fields() {
    let journal = thetis_journal::Options {
        file_bytes: 1 << 20,
        os_flush_interval: Duration::from_millis(10),
        flushes_in_flight_max: 2,
        tail_cache_bytes: 1 << 20,
        unflushed_bytes_max: 1 << 30,
        behind_wait_max: Duration::from_secs(5),
        io: IoChoice::Auto,
        ..Default::default()
    };
    let object = thetis_wal::object::Options {
        linger: Duration::ZERO,
        object_bytes: 1 << 20,
        creates_in_flight_max: 4,
        head_pieces_max: 16,
        tail_bytes_max: 1 << 20,
        cache_bytes_max: 1 << 20,
        disk_cache: None,
        retry_after: Duration::from_millis(100),
        retry_after_max: Duration::from_secs(10),
        merged_bytes_min: 1 << 20,
        merged_bytes_max: 64 << 20,
        round_bytes_max: 256 << 20,
        sources_kept: Duration::from_secs(600),
        abandoned_after: Duration::from_secs(86_400),
        listed_every: Duration::from_secs(86_400),
        ..Default::default()
    };
    let materializing = Materializing {
        threads: 2,
        step_bytes: 8 << 20,
        step_age: Duration::from_secs(10),
        publish_timeout: Duration::from_secs(30),
        lag_max: Lag { records: 1, bytes: 1, age: Duration::ZERO },
        ..Default::default()
    };
    let _: (u64, u64, usize) = (journal.file_bytes, object.object_bytes, materializing.threads);
    let _ = |found: &Recovery, streams: &OpenReport, freed: &Reclaimed| {
        let _: [usize; 4] = [found.files, found.scanned_files, streams.streams, streams.deleting];
        let _: [u64; 3] = [found.scanned_bytes, freed.files, freed.bytes];
        let _: (bool, bool) = (found.damage.is_empty(), found.cut.is_none());
        let _: u32 = streams.incarnation;
    };
}

/// What a program does with the topics beneath: partitions, settings, profiles.
#[test]
fn the_catalog_has_its_functions() {
    type Made<T> = Result<T, CatalogError>;
    let _: fn(&Catalog, &str) -> Option<Arc<Topic>> = Catalog::get;
    let _: fn(&Catalog) -> Vec<Arc<Topic>> = Catalog::list;
    let _: fn(&Catalog, TopicSpec) -> Made<Arc<Topic>> = Catalog::create;
    let _: fn(&Catalog, &str) -> Made<Arc<Topic>> = Catalog::delete;
    let _: fn(&Catalog, &str, u32) -> Made<Arc<Topic>> = Catalog::add_partitions;
    let _ = |topic: &Topic| {
        let _: (&String, TopicId, Format) = (&topic.name, topic.id, topic.format);
        let _: (&Partitions, u32, &Configs) =
            (&topic.partitions, topic.partition_count(), topic.configs());
    };
    let dir = tempfile::tempdir().unwrap();
    let thetis = Thetis::open(dir.path()).unwrap();
    let spec = TopicSpec {
        name: "orders".to_owned(),
        partitions: 1,
        format: Format::Plain,
        configs: BTreeMap::from([("retention.ms".to_owned(), "1000".to_owned())]),
    };
    let topic = thetis.catalog().create(spec).unwrap();
    thetis.catalog().change_configs(topic.id, &[("retention.ms", Some("2000"))]).unwrap();
    let changed = thetis.catalog().get("orders").unwrap();
    assert_eq!(changed.configs().get("retention.ms"), "2000");
}

/// The life of a stream, by blocking calls and by futures.
#[tokio::test]
async fn a_program_with_streams_runs() -> Result<(), Box<dyn StdError>> {
    let dir = tempfile::tempdir()?;
    let (thetis, opened) = Thetis::open_with(dir.path(), Options::default().flush(Flush::Each))?;
    assert_eq!((opened.recovery.files, opened.streams.streams), (0, 0));
    let orders = thetis.stream("orders")?;
    assert_eq!(orders.append("0")?.range, OffsetRange { start: Offset(0), end: Offset(1) });
    assert_eq!(orders.append_batch(["1", "2"])?.durability, Durability::Disk);
    let lost = orders.append_at(Offset(1), "x").unwrap_err();
    assert_eq!((lost.kind(), lost.outcome()), (ErrorKind::Conflict, Outcome::NotCommitted));
    let attempt = orders.attempt();
    orders.append_with(["3"], Some(Offset(3)), None, attempt)?;
    let session = orders.acquire(Duration::from_secs(60))?;
    assert_eq!(orders.append("x").unwrap_err().kind(), ErrorKind::Fenced);
    orders.append_with(["4"], None, Some(session), AttemptId::NONE)?;
    orders.renew(session, Duration::from_secs(60))?;
    orders.release(session)?;

    let mut follow = orders.follow_async(Offset(5))?;
    let started = orders.start_append("5")?;
    assert_eq!(started.range().start, Offset(5));
    started.await?;
    orders.append_async("6").await?;
    orders.append_batch_async(["7"]).await?;
    for offset in 5..8 {
        let record = follow.next().await.ok_or("the stream goes on")??;
        assert_eq!(
            (record.offset, &record.value[..]),
            (Offset(offset), offset.to_string().as_bytes())
        );
    }
    let first = orders.follow(Offset(0))?.next_within(Duration::from_secs(60));
    assert_eq!(orders.offset_at(first.ok_or("it is there")??.timestamp_ms)?, Some(Offset(0)));

    let billing = orders.reader("billing")?;
    assert_eq!(billing.peek()?, billing.read_next()?);
    let report = orders.reader_with("report", Saves::Every { records: 100, interval: None })?;
    assert_eq!(report.peek_batch(1 << 20)?, report.read_batch(1 << 20)?);
    assert_eq!(report.unread(), 0);
    report.save()?;
    billing.seek(Offset(2))?;
    orders.trim_when_read(true)?;
    assert_eq!((orders.trim_read()?, report.saved()), (Offset(2), Offset(8)));
    orders.drop_reader("report")?;
    assert_eq!(orders.readers().len(), 1);
    assert_eq!(orders.read(Offset(1)).err().map(|error| error.kind()), Some(ErrorKind::Trimmed));
    drop((billing, report, follow, orders));
    thetis.close()?;

    let thetis = Thetis::open(dir.path())?;
    let orders = thetis.find("orders")?.ok_or("it was kept")?;
    let fate = Fate::Committed(OffsetRange { start: Offset(3), end: Offset(4) });
    assert_eq!(orders.recover_append(attempt)?, fate);
    assert_eq!(orders.trim(Offset(6))?, Offset(6));
    let values: Vec<Record> = orders.read(Offset(6))?.collect::<Result<_, _>>()?;
    assert_eq!(values.iter().map(|record| &record.value[..]).collect::<Vec<_>>(), [b"6", b"7"]);
    assert_eq!(
        (orders.seal()?, orders.append("x").unwrap_err().kind()),
        (Offset(8), ErrorKind::Sealed)
    );
    thetis.delete("orders")?;
    thetis.reclaim()?;
    assert!(thetis.names().is_empty());
    Ok(thetis.close()?)
}

/// The engine's calls, and a store beside it.
#[test]
fn a_program_with_walrus_runs() -> io::Result<()> {
    let dir = tempfile::tempdir()?;
    let open = || Walrus::builder().data_dir(dir.path().into()).key("shop").build();
    let walrus = open()?;
    walrus.append_for_topic("orders", b"one")?;
    walrus.batch_append_for_topic("orders", &[b"two", b"three"])?;
    assert!(!walrus.topic_is_clean("orders"));
    walrus.mark_topic_clean("orders");
    assert_eq!(walrus.read_next("orders", true)?.map(|entry| entry.data), Some(b"one".to_vec()));
    drop(walrus);
    let walrus = open()?;
    assert!(walrus.topic_is_clean("orders"));
    assert_eq!(walrus.get_topic_entry_count("orders"), 2);
    assert_eq!(walrus.batch_read_for_topic("orders", 1 << 20, true, None)?.len(), 2);
    assert_eq!(walrus.thetis().names(), walrus.list_topics());
    walrus.delete_topic("orders")?;
    assert!(walrus.list_topics().is_empty());
    Ok(())
}

/// What 0.2.0 added.
mod second_release {
    use thetis::PerhapsLost;
    use thetis_types::{Home, Profile, ProfileError};

    use super::*;

    #[test]
    fn items_have_their_signatures() {
        let _: fn(&Thetis, &str, u32) -> Done<Option<Stream>> = Thetis::partition;
        let _ = |dir: &Path| -> Done<(Thetis, Recovery)> {
            Thetis::open_unloaded(dir, Options::default(), None)
        };
        let _ = |catalog: &Catalog| -> Done<(OpenReport, Option<Arc<Topic>>)> {
            Ok((catalog.load()?, catalog.find("orders")?))
        };
        fn equal<T: Clone + Eq + Debug + Send + Sync>() {}
        equal::<PerhapsLost>();
        let lost = PerhapsLost { topic: String::new(), partition: 0, start: Offset(1), end: None };
        let Recovered { perhaps_lost, .. } =
            Recovered { perhaps_lost: vec![lost], ..Default::default() };
        for PerhapsLost { topic, partition, start, end } in perhaps_lost {
            given::<(String, usize, Offset, Option<Offset>)>((topic, partition, start, end));
        }
        let _ = |error: Error| match error {
            Error::Space { detail } | Error::Flush { detail } => given::<String>(detail),
            Error::Convert { kind, detail } => given::<(ErrorKind, String)>((kind, detail)),
            Error::Store(_) | Error::NeedsKeys => {}
            _ => {}
        };
    }

    /// A program meets these in a topic's settings. They may get new variants; those that there are stay.
    #[test]
    #[expect(unreachable_patterns, reason = "the last arms are for variants of later releases")]
    fn profiles_have_their_variants() {
        let _ = |profile| match profile {
            Profile::WalOnly | Profile::WalAsyncObject | Profile::WalSyncObject => {}
            Profile::ObjectWalSyncObject | Profile::ObjectWalAsyncObject => {}
            Profile::BookKeeperWalOnly | Profile::BookKeeperWalAsyncObject => {}
            Profile::BookKeeperWalSyncObject => {}
            _ => {}
        };
        let _ = |home| match home {
            Home::Journal | Home::Object | Home::BookKeeper => {}
            _ => {}
        };
        let _: [&[Profile]; 2] = [&Profile::ALL, &Profile::BUILT_IN];
        let _: fn(&Configs) -> Profile = Configs::profile;
        let unknown = ProfileError::Unknown { name: "other".to_owned() };
        assert_eq!("other".parse::<Profile>(), Err(unknown));
    }

    #[test]
    fn a_program_with_partitions_runs() -> Result<(), Box<dyn StdError>> {
        let dir = tempfile::tempdir()?;
        let thetis = Thetis::open(dir.path())?;
        thetis.catalog().create(TopicSpec {
            name: "orders".to_owned(),
            partitions: 2,
            format: Format::Plain,
            configs: BTreeMap::new(),
        })?;
        thetis.partition("orders", 1)?.ok_or("it was created")?.append("one")?;
        assert_eq!(thetis.partition("orders", 0)?.map(|it| it.end()), Some(Offset(0)));
        assert_eq!(thetis.partition("orders", 1)?.map(|it| it.end()), Some(Offset(1)));
        assert!(thetis.partition("orders", 2)?.is_none());
        Ok(thetis.close()?)
    }
}

/// What 0.3.0 added.
mod third_release {
    use thetis::{RECOVERED_CLUSTER_FILE, RecoveryPlan, check_vacant};
    use thetis_types::ShardId;

    use super::*;

    #[test]
    fn items_have_their_signatures() {
        let _ = |objects: &dyn ObjectStore, dir: &Path| -> Result<Recovered, RecoverError> {
            let defaults: BTreeMap<String, String> = BTreeMap::new();
            let plan: RecoveryPlan<'_> =
                RecoveryPlan::read(objects, defaults, |_: usize, _: u64| {})?;
            given::<&Recovered>(plan.found());
            given::<Result<(), RecoverError>>(plan.check_stopped());
            plan.write(dir)
        };
        let _: fn(&Path) -> Result<(), RecoverError> = check_vacant;
        assert_eq!(RECOVERED_CLUSTER_FILE, "recovered-cluster");
        let Recovered { shards, metadata, cursor_logs, names, .. } = Recovered::default();
        given::<Vec<ShardId>>(shards);
        given::<BTreeMap<&'static str, usize>>(metadata);
        given::<usize>(cursor_logs);
        given::<BTreeMap<StreamId, String>>(names);
        let _ = |error: Error| match error {
            Error::RecoveredCluster { path } => given::<String>(path),
            Error::NoTopics | Error::ClusterRuns | Error::NeedsValidation => {}
            _ => {}
        };
    }
}

/// What 0.4.0 added.
mod fourth_release {
    use super::*;

    #[test]
    fn items_have_their_signatures() {
        given::<u64>(thetis_journal::Options::default().first_file_bytes);
    }
}

/// What 0.5.0 added.
mod fifth_release {
    use thetis::{Fault, FaultCode, JobReport, Maintenance, Severity};

    use super::*;

    #[test]
    fn items_have_their_signatures() {
        shared::<Maintenance>();
        handle::<JobReport>();
        handle::<Fault>();
        value::<FaultCode>();
        value::<Severity>();
        given::<fn(&Thetis, Duration) -> Done<Maintenance>>(Thetis::maintain);
        given::<fn(&Maintenance) -> Vec<JobReport>>(Maintenance::jobs);
        given::<fn(&Maintenance) -> Vec<Fault>>(Maintenance::faults);
        given::<fn(FaultCode, String, String) -> Fault>(Fault::new);
        given::<fn(Fault, Duration) -> Fault>(Fault::aged);
        given::<[fn(&Fault) -> bool; 2]>([Fault::is_transient, Fault::is_stopped]);
        given::<[fn(FaultCode) -> &'static str; 2]>([FaultCode::name, FaultCode::remedy]);
        given::<fn(FaultCode) -> Severity>(FaultCode::severity);
        given::<&[FaultCode]>(FaultCode::ALL);
        given::<Duration>(thetis_wal::object::Options::default().erase_within);
    }

    #[test]
    fn reports_have_their_fields() {
        let _ = |report: JobReport| {
            given::<&'static str>(report.name);
            given::<Option<Duration>>(report.since_success);
            given::<Duration>(report.due_for);
            given::<u64>(report.failures);
            given::<Option<(String, Duration)>>(report.last_error);
            given::<Option<Fault>>(report.fault);
        };
        let _ = |fault: Fault| {
            given::<FaultCode>(fault.code);
            given::<[String; 2]>([fault.subject, fault.what]);
            given::<Duration>(fault.age);
        };
        let _ = |severity: Severity| match severity {
            Severity::Stopped | Severity::Lasting | Severity::Transient | Severity::Warning => {}
        };
    }

    #[test]
    fn fault_codes_have_their_names() {
        for (code, name) in [
            (FaultCode::JobOverdue, "job_overdue"),
            (FaultCode::JobPanicked, "job_panicked"),
            (FaultCode::AppendsWaiting, "appends_waiting"),
            (FaultCode::ReadsWaiting, "reads_waiting"),
            (FaultCode::RecordsUnreadable, "records_unreadable"),
            (FaultCode::FileDamaged, "file_damaged"),
            (FaultCode::StorageStopped, "storage_stopped"),
            (FaultCode::DiskHanging, "disk_hanging"),
            (FaultCode::DiskFull, "disk_full"),
            (FaultCode::DiskFilling, "disk_filling"),
            (FaultCode::BucketUnavailable, "bucket_unavailable"),
            (FaultCode::BucketRefusing, "bucket_refusing"),
            (FaultCode::BookKeeperDegraded, "bookkeeper_degraded"),
            (FaultCode::MetadataUnavailable, "metadata_unavailable"),
            (FaultCode::MetadataDamaged, "metadata_damaged"),
            (FaultCode::NodeUnavailable, "node_unavailable"),
            (FaultCode::NodeUnfit, "node_unfit"),
            (FaultCode::ShardUnserved, "shard_unserved"),
            (FaultCode::ShardWithoutQuorum, "shard_without_quorum"),
            (FaultCode::ShardUnderreplicated, "shard_underreplicated"),
            (FaultCode::ReplicaDamaged, "replica_damaged"),
            (FaultCode::ClockWrong, "clock_wrong"),
            (FaultCode::CertificateExpired, "certificate_expired"),
            (FaultCode::CertificateExpiring, "certificate_expiring"),
            (FaultCode::TableDegraded, "table_degraded"),
            (FaultCode::LinkDegraded, "link_degraded"),
            (FaultCode::DnsFailing, "dns_failing"),
            (FaultCode::ForeignNode, "foreign_node"),
            (FaultCode::UnsafeSetting, "unsafe_setting"),
        ] {
            assert_eq!(code.name(), name);
        }
    }
}
