//! Each part of a store is missing, an older copy, another store's, or used by a live twin; before a start and while the
//! store runs (docs/design/ownership.md). Every store has a topic in each profile.
//!
//! In each cell, all acknowledged records are served, or a refusal or a fault names the part. No offset gets a second
//! record. Once the right part is back, all records are served, so nothing was deleted.

mod embedded;
mod nodes;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;
use thetis_e2e::say;
use thetis_e2e::wait::{eventually, such_that};

use embedded::Embedded;
use nodes::{Nodes, Shape};

const PROFILES: [&str; 5] = [
    "WAL_ONLY",
    "WAL_ASYNC_OBJECT",
    "WAL_SYNC_OBJECT",
    "OBJECT_WAL_SYNC_OBJECT",
    "OBJECT_WAL_ASYNC_OBJECT",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    /// Of the first node.
    Journal,
    /// Of all nodes of a cluster.
    EveryJournal,
    MetadataFile,
    Raft,
    Etcd,
    Bucket,
    Ledgers,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mishap {
    Missing,
    Older,
    Foreign,
    Twin,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Time {
    BeforeStart,
    WhileRunning,
}

type Cell = (Part, Mishap, Time);

impl Part {
    /// A message names the part if it has one of these.
    fn words(self) -> &'static [&'static str] {
        match self {
            Part::Journal | Part::EveryJournal => &["journal", "replica"],
            Part::MetadataFile | Part::Raft | Part::Etcd => &["metadata", "meta.redb", "raft.redb"],
            Part::Bucket => &["bucket", "objects"],
            Part::Ledgers => &["BookKeeper", "ledger"],
        }
    }
}

/// A store in the library, on one node or on three.
trait Subject: Sized {
    /// Starts it. It may refuse, and then complains.
    fn start(&mut self);
    /// `is_crash`: without closing anything.
    fn stop(&mut self, is_crash: bool);
    /// The names of its topics, which are those of their profiles.
    fn topics(&self) -> Vec<&'static str>;
    /// Its refusals to start, and its faults.
    fn complaints(&mut self) -> String;
    /// The record's offset, if it is acknowledged soon.
    fn append(&self, topic: &str, value: &str) -> Option<u64>;
    fn read(&self, topic: &str) -> BTreeMap<u64, String>;
    /// Has it reclaim space, after it has deleted all topics if `is_emptied`. It may refuse.
    fn reclaim(&self, is_emptied: bool);
    /// Calls `change` with the files or directories of a part. A server that has them is stopped meanwhile.
    fn with_files(&mut self, part: Part, change: impl FnOnce(&[PathBuf]));
    /// A store on a copy of its directory, which shares `part` with it. It does not run yet.
    fn twin(&mut self, part: Part) -> Self;
    /// Whether other nodes stand in for the part, so that nothing need be reported.
    fn is_replicated(&self, part: Part) -> bool;
    /// Whether it warns that its metadata has caught up. That excuses no missing record.
    fn has_caught_up(&self) -> bool {
        false
    }
}

/// A store with all that it has acknowledged.
struct Witness<S> {
    subject: S,
    acknowledged: BTreeMap<(&'static str, u64), String>,
    name: &'static str,
    attempts: u32,
}

impl<S: Subject> Witness<S> {
    fn new(subject: S, name: &'static str) -> Witness<S> {
        let mut witness = Witness { subject, acknowledged: BTreeMap::new(), name, attempts: 0 };
        witness.write(None);
        witness
    }

    fn names(&mut self, part: Option<Part>) -> Result<(), String> {
        let complaints = self.subject.complaints();
        let is_named =
            part.is_some_and(|it| it.words().iter().any(|word| complaints.contains(word)));
        is_named.then_some(()).ok_or(complaints)
    }

    /// Appends to each topic until that is acknowledged, or the store names the `wrong` part.
    fn write(&mut self, wrong: Option<Part>) {
        for topic in self.subject.topics() {
            eventually(&format!("{topic} acknowledges, or the store names {wrong:?}"), || {
                self.attempts += 1;
                let value = format!("{}-{}", self.name, self.attempts);
                let Some(offset) = self.subject.append(topic, &value) else {
                    return self.names(wrong);
                };
                let earlier = self.acknowledged.insert((topic, offset), value);
                assert_eq!(earlier, None, "offset {offset} of {topic} got a second record");
                Ok(())
            });
        }
    }

    /// The offsets of the acknowledged records that are not served.
    fn lacks(&self, topic: &str) -> Vec<u64> {
        let served = self.subject.read(topic);
        let own = self.acknowledged.iter().filter(|((its, _), _)| *its == topic);
        let lacks = Vec::from_iter(
            own.filter(|((_, at), value)| served.get(at) != Some(value)).map(|it| it.0.1),
        );
        assert!(served.values().all(|it| it.starts_with(self.name)), "foreign records: {served:?}");
        lacks
    }

    /// Waits until all acknowledged records are served, or the store names the `wrong` part.
    fn check(&mut self, wrong: Option<Part>) {
        for topic in self.subject.topics() {
            eventually(&format!("{topic} has its records, or the store names {wrong:?}"), || {
                let lacks = self.lacks(topic);
                if lacks.is_empty() {
                    Ok(())
                } else {
                    self.names(wrong).map_err(|said| (lacks, said))
                }
            });
        }
    }
}

fn shell(program: &str, options: &str, from: &Path, to: &Path) {
    let done = Command::new(program).arg(options).arg(from).arg(to).status().unwrap();
    assert!(done.success(), "{program} {from:?} {to:?}");
}

fn copy(from: &Path, to: &Path) {
    shell("cp", "-aT", from, to);
}

/// Copies a directory that may be in use, until a second look finds no difference.
fn snapshot(from: &Path, to: &Path) {
    eventually("the directory stands still", || {
        remove(to);
        let succeeds = |program, option| {
            Command::new(program).arg(option).arg(from).arg(to).output().unwrap().status.success()
        };
        succeeds("cp", "-aT") && succeeds("diff", "-rq")
    });
}

fn remove(path: &Path) {
    let _absent = std::fs::remove_dir_all(path).or_else(|_| std::fs::remove_file(path));
}

/// Moves each of `from` that exists to its counterpart in `to`.
fn exchange(from: &[PathBuf], to: &[PathBuf]) {
    for (from, to) in from.iter().zip(to) {
        remove(to);
        if from.exists() {
            shell("mv", "-T", from, to);
        }
    }
}

/// Places for the files of one part.
struct Shelf(TempDir);

impl Shelf {
    fn places(&self, name: &str) -> Vec<PathBuf> {
        Vec::from_iter((0..9).map(|number| self.0.path().join(format!("{name}-{number}"))))
    }
}

fn play<S: Subject>(new: &impl Fn() -> S, cell @ (part, mishap, time): Cell) {
    say(&format!("cell: {cell:?}"));
    let mut own = Witness::new(new(), "own");
    if mishap == Mishap::Twin {
        return play_twin(own, part, time);
    }
    let shelf = Shelf(TempDir::new().unwrap());
    let (wrong, right) = (shelf.places("wrong"), shelf.places("right"));
    let mut other = (mishap == Mishap::Foreign).then(|| Witness::new(new(), "other"));
    if let Some(other) = &mut other {
        other.subject.stop(false);
        other.subject.with_files(part, |files| exchange(files, &wrong));
    }
    if mishap == Mishap::Older {
        own.subject.stop(false);
        own.subject
            .with_files(part, |files| files.iter().zip(&wrong).for_each(|(it, to)| copy(it, to)));
        own.subject.start();
        own.write(None);
        own.subject.reclaim(false);
    }
    let replace = |files: &[PathBuf]| {
        exchange(files, &right);
        exchange(&wrong, files);
    };
    if time == Time::WhileRunning {
        own.subject.with_files(part, replace);
        eventually("the store notices", || {
            own.write(Some(part));
            let is_mended = own.subject.is_replicated(part) || own.subject.has_caught_up();
            own.names(Some(part)).or_else(|said| is_mended.then_some(()).ok_or(said))
        });
        own.subject.stop(true);
    } else {
        own.subject.stop(false);
        own.subject.with_files(part, replace);
    }
    own.subject.start();
    own.check(Some(part));
    own.write(Some(part));
    own.subject.reclaim(false);
    // For its first seconds, a shard that no node can open is not named all the time.
    let has_recovered =
        eventually("the store serves all, or names the part", || match own.names(Some(part)) {
            Ok(()) => Some(false),
            Err(_) => {
                own.subject.topics().iter().all(|it| own.lacks(it).is_empty()).then_some(true)
            }
        });
    own.subject.stop(false);
    if !has_recovered || other.is_some() {
        own.subject.with_files(part, |files| {
            exchange(files, &wrong);
            exchange(&right, files);
            keep_late_objects(part, &wrong[0], &files[0]);
        });
    }
    own.subject.start();
    own.check(None);
    own.write(None);
    if let Some(mut other) = other {
        other.subject.with_files(part, |files| exchange(&wrong, files));
        other.subject.start();
        other.check(None);
    }
}

/// For up to 8 s after a bucket was replaced, uploads go to the new one. The manual says to copy them back.
fn keep_late_objects(part: Part, wrong: &Path, right: &Path) {
    for logs in ["log", "shard-1/log", "shard-2/log"] {
        if part == Part::Bucket && wrong.join(logs).exists() {
            shell("cp", "-anT", &wrong.join(logs), &right.join(logs));
        }
    }
}

/// A copy for tests starts beside the original, and deletes all topics.
fn play_twin<S: Subject>(mut own: Witness<S>, part: Part, time: Time) {
    if time == Time::BeforeStart {
        own.subject.stop(false);
    }
    let twin = own.subject.twin(part);
    if time == Time::BeforeStart {
        own.subject.start();
    }
    own.write(None);
    let mut twin =
        Witness { subject: twin, acknowledged: BTreeMap::new(), name: "twin", attempts: 0 };
    twin.subject.start();
    eventually("the twin is refused", || {
        let said = twin.names(Some(part)).err().unwrap_or_default();
        let is_refused = said.is_empty() || said.contains("in use") || said.contains("is running");
        (is_refused && !twin.subject.complaints().is_empty()).then_some(()).ok_or(said)
    });
    twin.subject.reclaim(true);
    twin.subject.stop(false);
    own.write(None);
    own.subject.stop(false);
    own.subject.start();
    own.check(None);
}

/// Plays the cells of `parts` that are `wanted`, a few at a time, because most of their time is spent waiting.
fn play_all<S: Subject>(new: impl Fn() -> S + Sync, parts: &[Part], wanted: impl Fn(Cell) -> bool) {
    let mishaps = [Mishap::Missing, Mishap::Older, Mishap::Foreign, Mishap::Twin];
    let times = [Time::BeforeStart, Time::WhileRunning];
    let cells = parts
        .iter()
        .flat_map(|part| mishaps.map(|it| times.map(|time| (*part, it, time))))
        .flatten();
    let only = std::env::var("THETIS_E2E_CELLS").unwrap_or_default();
    let cells = Vec::from_iter(cells.filter(|it| wanted(*it) && format!("{it:?}").contains(&only)));
    let queue = std::sync::Mutex::new(cells.into_iter());
    let test = std::thread::current().name().unwrap_or_default().to_owned();
    let work = || {
        while let Some(cell) = { queue.lock().unwrap().next() } {
            let played = catch_unwind(AssertUnwindSafe(|| play(&new, cell)));
            assert!(played.is_ok(), "repeat it with THETIS_E2E_CELLS='{cell:?}'");
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..4 {
            std::thread::Builder::new().name(test.clone()).spawn_scoped(scope, work).unwrap();
        }
    });
}

const OF_ONE_STORE: [Part; 3] = [Part::Journal, Part::MetadataFile, Part::Bucket];

#[test]
#[ignore = "ci: slow"]
fn of_the_library() {
    play_all(Embedded::new, &OF_ONE_STORE, |_| true);
}

#[test]
#[ignore = "ci: nightly"]
fn of_a_lone_node() {
    play_all(|| Nodes::new(Shape::Alone), &OF_ONE_STORE, |_| true);
}

#[test]
#[ignore = "ci: nightly, bookkeeper"]
fn of_one_node_with_bookkeeper() {
    let wanted = |(part, mishap, time)| {
        part == Part::Ledgers || (mishap, time) == (Mishap::Older, Time::BeforeStart)
    };
    play_all(|| Nodes::new(Shape::BookKeeper), &[Part::Ledgers, Part::MetadataFile], wanted);
}

#[test]
#[ignore = "ci: nightly"]
fn of_three_nodes_with_raft() {
    let parts = [Part::Journal, Part::EveryJournal, Part::MetadataFile, Part::Raft, Part::Bucket];
    play_all(
        || Nodes::new(Shape::Raft),
        &parts,
        |cell| !matches!(cell, (Part::EveryJournal, Mishap::Twin, _)),
    );
}

#[test]
#[ignore = "ci: nightly, etcd"]
fn of_three_nodes_with_etcd() {
    play_all(|| Nodes::new(Shape::Etcd), &[Part::Etcd], |_| true);
}

/// Each partition passes through all shards after the backup. Then the cluster outgrows that backup.
#[test]
#[ignore = "ci: nightly, etcd"]
fn restored_metadata_follows_moves_and_is_refused_without_a_shard() {
    let mut own = Witness::new(Nodes::new(Shape::Etcd), "own");
    let shelf = TempDir::new().unwrap();
    let backup = shelf.path().join("etcd");
    let restore = |nodes: &mut Nodes| {
        nodes.stop(false);
        nodes.with_files(Part::Etcd, |files| {
            remove(&files[0]);
            copy(&backup, &files[0]);
        });
        nodes.start();
    };
    own.subject.stop(false);
    own.subject.with_files(Part::Etcd, |files| copy(&files[0], &backup));
    own.subject.start();
    for target in ["1", "2 --drain", "3", "1"] {
        own.subject.move_all(target);
        own.write(None);
    }
    restore(&mut own.subject);
    own.write(None);
    own.check(None);

    own.subject.add_node();
    own.subject.move_all("4");
    own.write(None);
    restore(&mut own.subject);
    eventually("the backup is refused", || {
        such_that(own.subject.complaints(), |it| it.contains("a backup that lacks"))
    });
}

#[test]
#[ignore = "ci: nightly, etcd, bookkeeper"]
fn without_local_journals_a_restore_is_declared_and_loses_nothing() {
    let mut own = Witness::new(Nodes::new(Shape::EtcdAndBookKeeper), "own");
    let shelf = Shelf(TempDir::new().unwrap());
    let backup = shelf.places("backup");
    own.subject.stop(false);
    own.subject.with_files(Part::Etcd, |files| copy(&files[0], &backup[0]));
    own.subject.start();
    own.write(None);
    own.subject.stop(false);
    own.subject.with_files(Part::Etcd, |files| exchange(&backup, files));
    own.subject.start();
    eventually("the refusal names the remedy", || {
        such_that(own.subject.complaints(), |it| it.contains("the metadata was restored"))
    });
    own.subject.stop(false);
    own.subject.declare_restore();
    own.subject.start();
    own.write(None);
    own.check(None);
}

/// Two cells of the nightly tests, for each change.
#[test]
#[ignore = "ci: etcd, nightly"]
fn a_cluster_catches_up_and_refuses_its_copy() {
    play(&|| Nodes::new(Shape::Etcd), (Part::Etcd, Mishap::Older, Time::BeforeStart));
    play(&|| Nodes::new(Shape::Raft), (Part::Bucket, Mishap::Twin, Time::WhileRunning));
}
