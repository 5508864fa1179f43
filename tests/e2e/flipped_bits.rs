//! One flipped bit anywhere in a full store: journal, metadata, objects. What is read afterwards is right or
//! an error; it is never wrong, and a log never ends early.
//!
//! `cargo xtask experiment repeat flipped_bits::` tries many more bits than the suite does.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use thetis_e2e::say;
use thetis_e2e::seed::{Dice, process_seed};
use thetis_e2e::server::{Server, Stop, run};
use thetis_e2e::wait::eventually;
use thetis_e2e::wire::batch::{self, Codec, Producer, Record};
use thetis_e2e::wire::requests::{EARLIEST, FetchLimits, LATEST, produce_body, read_produced};
use thetis_e2e::wire::{Connection, api, code};

/// Bits flipped in each file, one at a time, spread over all of it; `THETIS_E2E_FLIPPED_BITS` overrides it.
const FLIPS: u64 = 1;
/// Entries of each topic; together they fill several files of the journal.
const ENTRIES: i64 = 300;
/// Entries of a topic on their way at once, so that objects hold many of them.
const IN_FLIGHT: i64 = 50;
/// Where a frame of the journal has its kind and its stream, and the kind of an entry (docs/formats/journal.md).
const KIND_AT: usize = 6;
const STREAM_AT: usize = 8;
const ENTRY: u8 = 1;
/// The stream of the store's stamps.
const STAMPS: [u8; 8] = [0; 8];
/// A topic and its profile.
type Topic = (&'static str, &'static str);
const EVERYWHERE: [Topic; 3] =
    [("near", "WAL_ONLY"), ("both", "WAL_ASYNC_OBJECT"), ("far", "OBJECT_WAL_SYNC_OBJECT")];
/// Nothing else holds what the journal has lost.
const IN_JOURNAL: [Topic; 2] = [("near", "WAL_ONLY"), ("next", "WAL_ONLY")];

/// What a topic holds: batches as they were acknowledged, by base offset.
type Batches = BTreeMap<i64, Vec<u8>>;

/// A store that was filled once, and is put back as it was after each flip.
struct Full {
    server: Server,
    /// Where the server has its objects, and the copy of everything.
    place: tempfile::TempDir,
    expected: BTreeMap<&'static str, Batches>,
}

/// What became of a flip.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Outcome {
    /// Every record was served as it was written.
    Whole,
    /// Some records were answered with an error, all others served.
    Reported,
    /// The server did not start, and said why.
    Refused,
}

impl Full {
    fn fill(topics: &[Topic], stop: Stop) -> Full {
        let place = tempfile::tempdir().expect("a temporary directory can be made");
        let url = format!("file://{}", place.path().join("objects").display());
        let flags = ["--journal-file-bytes", "1MiB", "--objects-linger", "20ms", "--objects", &url];
        let server = Server::builder().flags(flags).start();
        let mut full = Full { server, place, expected: BTreeMap::new() };
        let mut connection = full.server.connect();
        let mut dice = Dice::new(process_seed());
        for (topic, profile) in topics {
            connection.create_topic(topic, 1, &[("thetis.profile", profile)]);
        }
        for _ in 0..ENTRIES / IN_FLIGHT {
            full.produce(&mut connection, topics, &mut dice);
        }
        eventually("a file is sealed", || full.files().iter().any(|(kind, _)| *kind == "spare"));
        full.server.stop(stop);
        copy(&full.data(), &full.place.path().join("copy/data"));
        copy(&full.objects(), &full.place.path().join("copy/objects"));
        full
    }

    /// Produces to all topics in turn, without waiting for each answer.
    fn produce(&mut self, connection: &mut Connection, topics: &[Topic], dice: &mut Dice) {
        let mut sent = Vec::new();
        for _ in 0..IN_FLIGHT {
            for (topic, _) in topics {
                let noise = std::iter::repeat_with(|| dice.next_u64().to_le_bytes());
                let value: Vec<u8> = noise.take(500).flatten().collect();
                let records = [Record::new(batch::now_ms(), &value), Record::new(1, b"second")];
                let bytes = batch::encode(&records, Codec::None, Producer::ANONYMOUS);
                let body = produce_body(topic, 0, -1, &bytes);
                connection.send(api::PRODUCE, 7, &body).expect("a request can be sent");
                sent.push((*topic, bytes));
            }
        }
        for (topic, bytes) in sent {
            let (_, answer) = connection.receive().expect("Produce is answered");
            let produced = read_produced(answer);
            assert_eq!(produced.code, code::NONE);
            self.expected.entry(topic).or_default().insert(produced.base_offset, bytes);
        }
    }

    fn data(&self) -> PathBuf {
        self.server.data().expect("our own server has a directory")
    }

    fn objects(&self) -> PathBuf {
        self.place.path().join("objects")
    }

    /// Everything as it was when the server ended.
    fn restore(&self) {
        copy(&self.place.path().join("copy/data"), &self.data());
        copy(&self.place.path().join("copy/objects"), &self.objects());
    }

    /// The files, each with what kind of file it is.
    fn files(&self) -> Vec<(&'static str, PathBuf)> {
        let mut files = Vec::new();
        for directory in [self.data(), self.objects()] {
            list(&directory, &mut files);
        }
        files.sort();
        let kind = |path: PathBuf| {
            let kind = match path.extension().and_then(|extension| extension.to_str()) {
                Some("journal") => "journal",
                Some("spare") => "spare",
                Some("redb") => "metadata",
                Some("tho") => "object",
                _ => return None,
            };
            Some((kind, path))
        };
        files.into_iter().filter_map(kind).collect()
    }

    /// The files of the journal that hold records, each with where these begin.
    fn journal(&self) -> Vec<(PathBuf, Vec<u64>)> {
        let journals = self.files().into_iter().filter(|(kind, _)| *kind == "journal");
        let files = journals.map(|(_, path)| (records_at(&path), path));
        files.filter(|(records, _)| !records.is_empty()).map(|(at, path)| (path, at)).collect()
    }

    /// Starts the server on a damaged store, reads everything, and puts the store back.
    fn try_out(&mut self, context: &str) -> Outcome {
        let outcome = match self.server.try_start_again() {
            Ok(()) => {
                let outcome = self.read_back(context);
                self.server.stop(Stop::Kill);
                outcome
            }
            Err(said) => {
                assert!(!said.contains("panicked"), "a refusal is no panic, {context}:\n{said}");
                assert!(said.contains("could not open"), "it must say why, {context}:\n{said}");
                Outcome::Refused
            }
        };
        self.restore();
        outcome
    }

    fn read_back(&self, context: &str) -> Outcome {
        let mut connection = self.server.connect();
        let mut outcome = Outcome::Whole;
        for (topic, batches) in &self.expected {
            let context = format!("{topic}, {context}");
            let end = connection.list_offset(topic, 0, LATEST).offset;
            assert_eq!(end, ENTRIES * 2, "end of {context}");
            outcome = outcome.max(read_topic(&mut connection, topic, batches, end, &context));
        }
        outcome
    }
}

/// Reads a topic from its beginning to `end`, and compares. Behind an entry that is answered with an error the
/// next one is there.
fn read_topic(
    connection: &mut Connection,
    topic: &str,
    batches: &Batches,
    end: i64,
    context: &str,
) -> Outcome {
    let mut outcome = Outcome::Whole;
    assert_eq!(connection.list_offset(topic, 0, EARLIEST).offset, 0, "start of {context}");
    let mut next = 0;
    while next < end {
        let fetched = connection.fetch(topic, &[(0, next)], FetchLimits::NOW);
        let fetched = fetched.expect("Fetch is answered").remove(0);
        if fetched.code != code::NONE {
            outcome = Outcome::Reported;
            next += 2;
            continue;
        }
        assert!(!fetched.batches.is_empty(), "silence at {next} of {context}");
        for found in &fetched.batches {
            assert_eq!(found.base_offset, next, "a hole in {context}");
            assert!(
                found.bytes[16..] == batches[&next][16..],
                "wrong bytes at {next} of {context}"
            );
            next = found.end_offset();
        }
    }
    let record = Record::new(batch::now_ms(), b"behind");
    let bytes = batch::encode(&[record], Codec::None, Producer::ANONYMOUS);
    let produced = connection.produce(topic, 0, &bytes).expect("Produce is answered");
    assert_eq!((produced.code, produced.base_offset), (code::NONE, end), "{context}");
    outcome
}

#[test]
#[ignore = "ci: slow"]
fn nothing_wrong_is_served() {
    let flips = std::env::var("THETIS_E2E_FLIPPED_BITS")
        .map_or(FLIPS, |text| text.parse().expect("THETIS_E2E_FLIPPED_BITS is a number"));
    let mut dice = Dice::new(process_seed());
    let mut counts: BTreeMap<_, u64> = BTreeMap::new();
    // An end in order leaves a sealed journal, a kill one that has to be recovered.
    for stop in [Stop::Term, Stop::Kill] {
        let mut full = Full::fill(&EVERYWHERE, stop);
        for (kind, path) in full.files() {
            let bytes = path.metadata().expect("the file is there").len();
            for number in 0..flips {
                let at = (bytes * number + dice.between(0, bytes)) / flips;
                let bit = dice.between(0, 8);
                flip(&path, at, bit);
                let context = format!("bit {bit} of byte {at} of {bytes} in {}", path.display());
                let found = is_found(&full, &context);
                let outcome = full.try_out(&context);
                // What nobody uses is not looked at: the room that metadata has left, a file that waits for its turn.
                assert!(found || outcome == Outcome::Whole, "verify finds nothing: {context}");
                *counts.entry((kind, outcome, found)).or_default() += 1;
            }
        }
    }
    for ((kind, outcome, found), count) in counts {
        let found = if found { "found" } else { "not found" };
        say(&format!("  {kind}: {count} flipped bits, {found} by verify, then {outcome:?}"));
    }
}

/// One wrong byte in the middle of a sealed file is an error for who reads that record, and no end of the log: what
/// lies behind it stays, and no offset is given twice. <https://github.com/apache/bookkeeper/issues/2908>
#[test]
fn o20_damage_is_no_end_of_the_log() {
    let mut full = Full::fill(&IN_JOURNAL, Stop::Term);
    let (first, records) = full.journal().remove(0);
    flip(&first, records[records.len() / 2] + 1000, 0);
    assert_eq!(full.try_out("the middle of the first journal file"), Outcome::Reported);
}

/// The journal's last file, cut anywhere in its last records: the log ends with the last whole one, and goes on
/// from there over another restart. <https://github.com/apache/iggy/pull/3946>
#[test]
#[ignore = "ci: slow"]
fn o22_a_torn_tail_stays_dead() {
    // Where the last file begins depends on timing.
    let (mut full, last, third, end) = eventually("the last file has three records", || {
        let full = Full::fill(&IN_JOURNAL, Stop::Kill);
        let (last, records) = full.journal().pop().expect("the journal has files");
        let [.., third, _, end] = records[..] else { return None };
        Some((full, last, third, end))
    });
    for cut in (third..=end).step_by(397).chain([end]) {
        let file = fs::File::options().write(true).open(&last).expect("it can be opened");
        file.set_len(cut).expect("it can be cut");
        full.server.start_again();
        let mut ends = Vec::new();
        for (topic, batches) in &full.expected {
            let mut connection = full.server.connect();
            let end = connection.list_offset(topic, 0, LATEST).offset;
            let context = format!("{topic}, cut at {cut}");
            assert!((ENTRIES * 2 - 6..=ENTRIES * 2).contains(&end), "end {end} of {context}");
            let found = read_topic(&mut connection, topic, batches, end, &context);
            assert_eq!(found, Outcome::Whole, "{context}");
            ends.push((topic, end));
        }
        full.server.restart(Stop::Kill);
        for (topic, end) in ends {
            let fetched = full.server.connect().fetch_now(topic, 0, end);
            let (_, record) = fetched.batches[0].records().remove(0);
            assert_eq!(record.value.as_deref(), Some(&b"behind"[..]), "{topic}, cut at {cut}");
        }
        full.server.stop(Stop::Kill);
        full.restore();
    }
}

/// Any sealed file of the journal, cut at the border of two records, where nothing looks wrong: the log has no early
/// end.
#[test]
fn a_file_cut_between_records_is_noticed() {
    for stop in [Stop::Term, Stop::Kill] {
        let mut full = Full::fill(&IN_JOURNAL, stop);
        let mut journal = full.journal();
        if stop == Stop::Kill {
            // A file without a spare may have been written last, so its end may be torn.
            journal.retain(|(path, _)| path.with_extension("spare").exists());
        }
        assert!(!journal.is_empty(), "no file to cut, {stop:?}");
        for (path, records) in journal {
            for cut in records.iter().step_by(records.len().div_ceil(3)) {
                let file = fs::File::options().write(true).open(&path).expect("it can be opened");
                file.set_len(*cut).expect("it can be cut");
                let context = format!("{} cut at {cut}, {stop:?}", path.display());
                assert!(is_found(&full, &context), "verify finds nothing: {context}");
                assert_ne!(full.try_out(&context), Outcome::Whole, "{context}");
            }
        }
    }
}

/// Where the topics' records begin in a journal file. Pads and stamps are left out: timing decides where they are, a file
/// may have nothing else, and no record is lost with them.
fn records_at(path: &Path) -> Vec<u64> {
    let bytes = fs::read(path).expect("a journal file can be read");
    let frames = (0..bytes.len()).step_by(8).filter(|at| bytes[*at..].starts_with(b"ThFr"));
    let is_record =
        |at: &usize| bytes[at + KIND_AT] == ENTRY && !bytes[at + STREAM_AT..].starts_with(&STAMPS);
    frames.filter(is_record).map(|at| at as u64).collect()
}

/// Whether `thetis verify` finds something wrong.
fn is_found(full: &Full, context: &str) -> bool {
    let mut verify = run("verify");
    verify.arg("--data").arg(full.data());
    verify.args(["--objects", &format!("file://{}", full.objects().display())]);
    let output = verify.output().expect("the program can be run");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!said.contains("panicked"), "{context}:\n{said}");
    !output.status.success()
}

fn flip(path: &Path, at: u64, bit: u64) {
    let file = fs::File::options().read(true).write(true).open(path).expect("it can be opened");
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).expect("the byte is there");
    byte[0] ^= 1 << bit;
    file.write_all_at(&byte, at).expect("the byte can be written");
}

fn list(directory: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).expect("the store can be listed") {
        let path = entry.expect("the store can be listed").path();
        if path.is_dir() { list(&path, files) } else { files.push(path) }
    }
}

/// Makes `to` the same as `from`.
fn copy(from: &Path, to: &Path) {
    let _ignored = fs::remove_dir_all(to);
    fs::create_dir_all(to).expect("a directory can be made");
    for entry in fs::read_dir(from).expect("the store can be listed") {
        let entry = entry.expect("the store can be listed");
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).expect("there is room for a copy");
        }
    }
}
