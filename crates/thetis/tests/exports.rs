//! The crate stands alone: this file names no other crate of Thetis.

use std::sync::Arc;

use tempfile::tempdir;
use thetis::details::*;
use thetis::objects::*;
use thetis::*;

/// Each line says that what a pattern binds has the named type.
macro_rules! holds {
    ($($outer:ty: $pattern:pat => $inner:ident: $named:ty;)*) => {
        $(let _ = |outer: &$outer| {
            #[allow(irrefutable_let_patterns, reason = "some patterns are those of structs")]
            if let $pattern = outer {
                let _: &$named = $inner;
            }
        };)*
    };
}

#[test]
fn the_types_inside_errors_have_names() {
    holds! {
        Error: Error::Bucket { source } => source: ObjectError;
        Error: Error::Journal(it) => it: JournalOpenError;
        Error: Error::Meta(it) => it: MetaError;
        Error: Error::Store(it) => it: StoreError;
        Error: Error::Mismatch(it) => it: OwnershipError;
        Error: Error::Objects(it) => it: ObjectLogOpenError;
        Error: Error::Open(it) => it: StreamOpenError;
        Error: Error::Catalog(it) => it: CatalogError;
        Error: Error::Append(it) => it: AppendError;
        Error: Error::Read(it) => it: ReadError;
        Error: Error::Stream(it) => it: StreamError;
        JournalOpenError: JournalOpenError::Unsupported { flaw, .. } => flaw: FormatFlaw;
        MetaError: MetaError::Refused(it) => it: MetaRefusal;
        MetaError: MetaError::Unknown { cause } => cause: MetaCause;
        StoreError: StoreError::Empty { place } => place: ObjectPlace;
        StoreError: StoreError::Marker { flaw, .. } => flaw: EnvelopeError;
        ObjectLogOpenError: ObjectLogOpenError::Record { log, .. } => log: LogId;
        ObjectLogOpenError: ObjectLogOpenError::Survey(it) => it: SurveyError;
        SurveyError: SurveyError::Newer { flaw, .. } => flaw: FormatFlaw;
        CatalogError: CatalogError::Unconfirmed { shard, .. } => shard: ShardId;
        CatalogError: CatalogError::Memory(it) => it: MemoryFull;
        MemoryFull: MemoryFull { purpose, .. } => purpose: MemoryPurpose;
        AppendError: AppendError::Refused { why, .. } => why: StreamRefusal;
        AppendError: AppendError::Wal { source, .. } => source: WalAppendError;
        AppendError: AppendError::Unknown { source, .. } => source: WalFlushError;
        AppendError: AppendError::Unpublished { lag, .. } => lag: Lag;
        StreamRefusal: StreamRefusal::NoObjects { profile } => profile: Profile;
        ObjectError: ObjectError::Refused { cause, .. } => cause: ObjectCause;
        ObjectError: ObjectError::Missing { key } => key: ObjectKey;
        OpenObjectsError: OpenObjectsError::Bucket { detail, .. } => detail: SetupError;
        RecoverError: RecoverError::Survey(it) => it: SurveyError;
    }
}

#[test]
fn the_types_inside_results_and_options_have_names() {
    holds! {
        Record: Record { value, .. } => value: Bytes;
        Receipt: Receipt { stream, .. } => stream: StreamId;
        Opened: Opened { recovery, .. } => recovery: Recovery;
        OpenReport: OpenReport { unknown, .. } => unknown: [LogId];
        Recovery: Recovery { streams, .. } => streams: [RecoveredStream];
        Recovery: Recovery { cut, .. } => cut: Option<TornTail>;
        Recovery: Recovery { damage, .. } => damage: [Damage];
        Recovery: Recovery { rows, .. } => rows: std::collections::BTreeSet<CrashRow>;
        RecoveredStream: RecoveredStream { head, .. } => head: Head;
        Recovered: Recovered { damaged, .. } => damaged: [Finding];
        Finding: Finding { kind, .. } => kind: FindingKind;
        Options: Options { journal, .. } => journal: JournalOptions;
        JournalOptions: JournalOptions { io, .. } => io: IoChoice;
        Objects: Objects { store, .. } => store: Arc<dyn ObjectStore>;
        Objects: Objects { options, .. } => options: ObjectOptions;
        Objects: Objects { materializing, .. } => materializing: Materializing;
        ObjectOptions: ObjectOptions { disk_cache, .. } => disk_cache: Option<DiskCache>;
        ObjectPage: ObjectPage { objects, .. } => objects: [ObjectInfo];
    }
    let _: Result<ObjectKey, ObjectKeyError> = ObjectKey::new("log");
    let _: Result<Home, ProfileError> = "WAL_ONLY".parse().map(Profile::home);
}

#[test]
fn a_directory_is_an_object_store_by_its_path_or_its_address() {
    let (dir, bucket) = (tempdir().unwrap(), tempdir().unwrap());
    let path = bucket.path().to_str().unwrap();
    for (run, address) in [path.to_owned(), format!("file://{path}")].into_iter().enumerate() {
        let options = Options {
            objects: Some(Objects::open(&address).unwrap()),
            topic_defaults: [("thetis.profile".into(), "OBJECT_WAL_SYNC_OBJECT".into())].into(),
            ..Options::default()
        };
        assert!(format!("{options:?}").contains(path));
        let stream = Thetis::open_with(&dir, options).unwrap().0.stream("orders").unwrap();
        stream.append("x").unwrap();
        assert_eq!(stream.read(Offset(0)).unwrap().count(), run + 1);
        assert_eq!(stream.durable_end(), stream.end());
    }
    assert!(bucket.path().join("log").exists());
    for wrong in ["", "unknown:place"] {
        assert!(matches!(Objects::open(wrong), Err(OpenObjectsError::Address { .. })));
    }
}
