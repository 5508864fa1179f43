//! The bytes of the index, and what is refused.

use super::*;

const LOG: LogId = LogId(3);

fn piece(start: u64, end: u64) -> Arc<Piece> {
    let head = Head { version: HeadVersion(9), epoch: Epoch(2), end: Offset(end), bytes: 4_000 };
    Arc::new(Piece {
        log: LOG,
        object: ObjectId { run: 0xfeed, sequence: 7 },
        range: OffsetRange::new(Offset(start), Offset(end)),
        at: 64,
        frames_bytes: 1_000,
        index_bytes: 40,
        index_crc: 0xc0de,
        payload_bytes: 900,
        head,
        max_time: (1_700_000_000_000, Offset(start + 1)),
        epochs: vec![(Epoch(1), Offset(start)), (Epoch(2), Offset(start + 1))],
    })
}

fn head() -> IndexHead {
    IndexHead {
        stream: StreamId(3),
        start: Offset(10),
        head: piece(20, 25).head,
        discarded_ms: 0,
        left: vec![ObjectId { run: 0xfeed, sequence: 6 }],
        pieces: vec![piece(10, 20), piece(20, 25)],
    }
}

fn record() -> IndexRecord {
    IndexRecord { generation: 1, since_ms: 1_700_000_000_000, pieces: vec![piece(0, 10)] }
}

fn object() -> ObjectRecord {
    ObjectRecord {
        state: ObjectState::Named,
        may_come_late: true,
        since_ms: 1_700_000_000_000,
        bytes: 1_200,
        logs: vec![
            Share { log: LOG, from: Offset(20), bytes: 1_000 },
            Share { log: LogId(4), from: Offset(0), bytes: 90 },
        ],
    }
}

fn run() -> RunRecord {
    RunRecord { sequence: 7, since_ms: 1_700_000_000_000 }
}

fn gone() -> GoneLogs {
    let mut gone = GoneLogs::default();
    gone.add(LogId(3));
    gone.add(LogId(3 * GONE_LOGS - 1));
    gone
}

fn hex(name: &str, bytes: &[u8]) -> String {
    let rows = bytes
        .chunks(32)
        .map(|row| row.iter().map(|byte| format!("{byte:02x}")).collect::<String>() + "\n");
    format!("{name}\n{}", rows.collect::<String>())
}

/// The opposite of [`hex`], without the name.
fn bytes_of(text: &str) -> Bytes {
    let digits: String = text.lines().collect();
    let byte = |at: usize| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
    (0..digits.len()).step_by(2).map(byte).collect()
}

#[test]
fn golden_bytes_read_back() {
    let (head, record, object) = (head(), record(), object());
    let written = [
        hex("index head", &head.encode(Form::Plain)),
        hex("index record", &record.encode(Form::Plain)),
    ];
    let (same, old) = include_str!("../../../golden/object-index-v1.txt")
        .split_once("object record\n")
        .expect("three of them");
    assert_eq!(written.concat(), same);
    let written = [
        hex("object record", &object.encode(Form::Plain)),
        hex("run record", &run().encode()),
        hex("gone logs", &gone().encode()),
    ];
    assert_eq!(written.concat(), include_str!("../../../golden/object-index-v2.txt"));
    // One that does not say how much is whose.
    let decoded = ObjectRecord::decode(&bytes_of(old)).unwrap();
    let whole = |share: Share| Share { bytes: object.bytes, ..share };
    let logs = object.logs.iter().copied().map(whole).collect();
    assert_eq!(decoded, ObjectRecord { logs, ..object.clone() });
    assert_eq!(RunRecord::decode(&run().encode()), Ok(run()));
    assert_eq!(GoneLogs::decode(&gone().encode()), Ok(gone()));
    assert!(gone().has(LogId(3)) && gone().has(LogId(4095)) && !gone().has(LogId(4)));
    assert_eq!(IndexHead::decode(&head.encode(Form::Plain), LOG), Ok(head));
    assert_eq!(IndexRecord::decode(&record.encode(Form::Plain), LOG), Ok(record));
    assert_eq!(ObjectRecord::decode(&object.encode(Form::Plain)), Ok(object));
}

fn committed() -> Vec<Piece> {
    let second = Piece { log: LogId(300), at: 1_104, max_time: (-1, Offset(0)), ..plain(0, 2) };
    vec![plain(20, 25), second]
}

fn plain(start: u64, end: u64) -> Piece {
    Piece::clone(&piece(start, end))
}

#[test]
fn the_golden_list_of_damaged_slices_reads_back() {
    let slice = (ObjectId { run: 0xfeed, sequence: 7 }, OffsetRange::new(Offset(20), Offset(25)));
    let slices = DamagedSlices(vec![slice]);
    let golden = include_str!("../../../golden/object-damage-v1.txt");
    assert_eq!(hex("damaged slices", &slices.encode()), golden);
    assert_eq!(DamagedSlices::decode(&slices.encode()), Ok(slices));
}

#[test]
fn the_golden_commit_record_reads_back() {
    let [written] = &commit::encode(committed().iter(), Form::Plain)[..] else {
        panic!("one record")
    };
    let golden = include_str!("../../../golden/object-commit-v2.txt");
    assert_eq!(hex("commit record", written), golden);
    assert_eq!(commit::decode(written), Ok(committed()));
    assert!(commit::decode(&head().encode(Form::Plain)).is_err());
}

#[test]
fn the_pieces_of_the_fullest_object_go_into_records_that_metadata_takes() {
    let far = |number: u64| Piece { log: LogId(number << 40), ..plain(1 << 62, (1 << 62) + 2) };
    let pieces: Vec<Piece> = (0..crate::object::gather::SLICES_MAX as u64).map(far).collect();
    let records = commit::encode(pieces.iter(), Form::Plain);
    assert_eq!(records.len(), 2);
    assert!(records.iter().all(|record| record.len() <= thetis_meta::VALUE_BYTES_MAX));
    assert!(records.iter().flat_map(|record| commit::decode(record).unwrap()).eq(pieces));
}

#[test]
fn what_is_cut_or_goes_on_is_refused() {
    type Decodes = fn(&Bytes) -> bool;
    let cases: [(Bytes, Decodes); 10] = [
        (commit::encode(committed().iter(), Form::Packed).remove(0), |bytes| {
            commit::decode(bytes).is_ok()
        }),
        (head().encode(Form::Packed), |bytes| IndexHead::decode(bytes, LOG).is_ok()),
        (record().encode(Form::Packed), |bytes| IndexRecord::decode(bytes, LOG).is_ok()),
        (object().encode(Form::Packed), |bytes| ObjectRecord::decode(bytes).is_ok()),
        (commit::encode(committed().iter(), Form::Plain).remove(0), |bytes| {
            commit::decode(bytes).is_ok()
        }),
        (run().encode(), |bytes| RunRecord::decode(bytes).is_ok()),
        (gone().encode(), |bytes| GoneLogs::decode(bytes).is_ok()),
        (head().encode(Form::Plain), |bytes| IndexHead::decode(bytes, LOG).is_ok()),
        (record().encode(Form::Plain), |bytes| IndexRecord::decode(bytes, LOG).is_ok()),
        (object().encode(Form::Plain), |bytes| ObjectRecord::decode(bytes).is_ok()),
    ];
    for (whole, decodes) in cases {
        assert!(decodes(&whole));
        for end in 0..whole.len() {
            assert!(!decodes(&whole.slice(..end)), "cut at {end}");
        }
        assert!(!decodes(&Bytes::from([&whole[..], &[0]].concat())));
    }
}

#[test]
fn a_count_beyond_the_bytes_allocates_nothing() {
    let mut bytes = object().encode(Form::Plain).to_vec();
    bytes[22..26].fill(0xff);
    assert_eq!(ObjectRecord::decode(&bytes.into()), Err(damaged("counts more than it holds")));
}

#[test]
fn records_of_a_log_lie_under_its_key_alone() {
    let key = record_key(LogId(5), 77);
    assert!(key.is_under(&records_of(LogId(5))) && !key.is_under(&records_of(LogId(6))));
    assert_eq!(numbers_in(&key), Ok((5, 77)));
    assert_eq!(numbers_in(&object_key(ObjectId { run: 1, sequence: 2 })), Ok((1, 2)));
}

#[test]
fn golden_packed_bytes_read_back() {
    let [head_bytes, record_bytes, object_bytes, commit_bytes] = [
        head().encode(Form::Packed),
        record().encode(Form::Packed),
        object().encode(Form::Packed),
        commit::encode(committed().iter(), Form::Packed).remove(0),
    ];
    let written = [
        hex("index head", &head_bytes),
        hex("index record", &record_bytes),
        hex("object record", &object_bytes),
        hex("commit record", &commit_bytes),
    ];
    assert_eq!(written.concat(), include_str!("../../../golden/object-packed-v1.txt"));
    assert_eq!(IndexHead::decode(&head_bytes, LOG), Ok(head()));
    assert_eq!(IndexRecord::decode(&record_bytes, LOG), Ok(record()));
    assert_eq!(ObjectRecord::decode(&object_bytes), Ok(object()));
    assert_eq!(commit::decode(&commit_bytes), Ok(committed()));
    assert!(commit::decode(&head_bytes).is_err() && IndexHead::decode(&commit_bytes, LOG).is_err());
    assert!(IndexRecord::decode(&record_bytes, LogId(4)).is_err());
}

#[test]
fn packed_pieces_keep_numbers_of_any_size() {
    let entropy = thetis_types::clock::SeededEntropy::new(1);
    let any = || {
        use thetis_types::clock::Entropy as _;
        entropy.next_u64().checked_shr(u32::try_from(entropy.next_u64() % 80).unwrap()).unwrap_or(0)
    };
    let small = || u32::try_from(any() >> 32).unwrap();
    let random = |_| {
        let (start, epoch) = (Offset(any() >> 2), Epoch(small()));
        let end = start.plus(1 + (any() >> 3));
        Piece {
            log: LogId(any()),
            range: OffsetRange::new(start, end),
            at: any(),
            frames_bytes: any(),
            index_bytes: small(),
            payload_bytes: any(),
            head: Head { version: HeadVersion(any() >> 1), epoch, end, bytes: any() >> 1 },
            max_time: (any().cast_signed(), Offset(any())),
            epochs: vec![(Epoch(small()), start); 1 + usize::from(any() > 9)],
            ..plain(0, 1)
        }
    };
    let pieces: Vec<Piece> = (0..30_000).map(random).collect();
    let records = commit::encode(pieces.iter(), Form::Packed);
    assert!(records.len() > 1 && records.iter().all(|it| it.len() <= thetis_meta::VALUE_BYTES_MAX));
    assert!(records.iter().flat_map(|record| commit::decode(record).unwrap()).eq(pieces));
}
