//! Files of the first shard are damaged on one node at a time, running or stopped. No record may be lost, readers
//! notice nothing, and every replica becomes sound again without an operator.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::time::Duration;

use thetis_journal::disk::Promise;
use thetis_journal::sim::SimDisk;
use thetis_journal::verify::verify;
use thetis_journal::{Disk, SealedFile};
use thetis_types::{schedule, thread};

use super::clients::served;
use super::incidents::FLOOR_REPORTED;
use super::machine::End;
use super::metadata::Access;
use super::network::Way;
use super::play_steps;
use super::scenarios::{A, B, C, RECORD, SECOND, SHARD};
use super::site::Site;
use crate::chance::{below, one_of};
use crate::{Outcome, Setting, run};

/// Records that fill several files.
const RECORDS: usize = 70;
/// How often a history of random damage damages a file.
const ROUNDS: usize = 3;
/// How long a node may take to find and repair damage.
const REPAIR_MAX: Duration = Duration::from_secs(40);

/// Damages a sealed file on a node which then gets to lead.
#[must_use]
pub fn play_damage(setting: Setting) -> Outcome {
    play_steps(setting, |site| {
        fill(site);
        let victim = one_of(&[A, B, C]);
        let disk = site.machines[&victim].disk(SHARD);
        let file = pick(sealed_files(&disk));
        one_of(&[Harm::CutShort, Harm::Removed]).apply(&disk, &file, None);
        // Each of the others stops once, so the victim gets the shard sooner or later.
        for node in [A, B, C].into_iter().filter(|node| *node != victim).chain([victim]) {
            site.end(node, one_of(&[End::Stop, End::Kill, End::PowerCut]));
            thread::sleep(5 * SECOND);
            site.start(node);
            site.await_whole();
        }
    })
}

/// Damages any file in any way, several times.
#[must_use]
pub fn play_random_damage(setting: Setting) -> Outcome {
    play_steps(setting, |site| {
        fill(site);
        (0..ROUNDS).for_each(|_| damage_any_file(site));
    })
}

/// The last record of an idle shard changes on a running node. Most of it is zeros, so it looks like a torn write.
#[must_use]
pub fn play_changed_last_record(setting: Setting) -> Outcome {
    play_steps(setting, |site| {
        site.found(3);
        write_everywhere(site);
        let disk = site.machines[&one_of(&[A, B, C])].disk(SHARD);
        let (file, end) = newest_frames(&disk);
        let at = end - RECORD as u64 / 2;
        (at..at + 4).try_for_each(|at| disk.flip(&file, at, 0)).expect("the file is there");
        assert!(!are_replicas_sound(site));
        assert!(site.wait(REPAIR_MAX, |_| are_replicas_sound(site)), "{:#?}", replica_states(site));
    })
}

/// The only other replica of the last records has them in a damaged open file, and the leader fails.
#[must_use]
pub fn play_damaged_tail(setting: Setting) -> Outcome {
    play_steps(setting, |site| {
        site.found(3);
        site.link(A, C, Way::Cut);
        (0..3).for_each(|_| assert!(site.write(A, RECORD)));
        site.end(A, End::Kill);
        site.end(B, End::Kill);
        let disk = site.machines[&B].disk(SHARD);
        let (file, end) = newest_frames(&disk);
        // Its payload is zeros, in which changed bytes cannot be told from a torn write.
        let in_header = end - RECORD as u64 - 50;
        let damaged = match below(3) {
            0 => disk.remove(&file).and_then(|()| disk.sync_dir()),
            1 => disk.set_len(&file, end - 100),
            _ => (in_header..in_header + 4).try_for_each(|at| disk.flip(&file, at, 0)),
        };
        damaged.expect("the file is there");
        site.start(B);
        thread::sleep(15 * SECOND);
    })
}

/// All nodes lose power. One follower lagged, and its merged write is torn; the other has lost its tail. They start first.
pub(super) fn a_merged_write_is_torn(site: &mut Site) {
    site.found(3);
    let ends: Vec<_> = (0..5).map(|_| write_everywhere(site)).collect();
    thread::sleep(FLOOR_REPORTED);
    [A, B, C].into_iter().for_each(|node| site.end(node, End::PowerCut));
    let (torn, short) = one_of(&[(B, C), (C, B)]);
    zero(site, torn, ends[0] - 1024..ends[0]);
    zero(site, torn, ends[2]..ends[4]);
    zero(site, short, ends[3]..ends[4]);
    [B, C].into_iter().for_each(|node| site.start(node));
    thread::sleep(15 * SECOND);
}

/// The last record is on two replicas and above the floor. One of them loses more than that record, and the other stops.
pub(super) fn a_tail_is_lost_above_the_floor(site: &mut Site) {
    site.found(3);
    let ends: Vec<_> = (0..2).map(|_| write_everywhere(site)).collect();
    thread::sleep(FLOOR_REPORTED);
    lose_unreported_records(site, ends[0]);
}

/// The same, but no floor reveals the loss. Records are lost, and the intact replica must keep a copy of its file.
#[must_use]
pub fn play_unnoticed_loss(setting: Setting) -> Outcome {
    run(setting, |tally| {
        let mut site = Site::new(tally);
        site.found(3);
        let end = write_everywhere(&site);
        lose_unreported_records(&mut site, end);
        let disk = site.machines[&A].disk(SHARD);
        let intact = contents(&disk, &newest_frames(&disk).0).expect("the file is there");
        site.heal();
        site.await_whole();
        let disk = site.machines[&A].disk(SHARD);
        let is_intact = |name: &String| contents(&disk, name).is_ok_and(|it| it == intact);
        assert!(files_kept_aside(&disk).iter().any(is_intact), "the only intact file is gone");
        site.shared.tally.rest();
        [A, B, C].into_iter().for_each(|node| site.end(node, End::Kill));
    })
}

/// A and B get records of which metadata never hears. Then A stops, and B loses all from byte `from` on.
fn lose_unreported_records(site: &mut Site, from: u64) {
    site.access(A, Access::Cut);
    site.link(A, C, Way::Cut);
    (0..2).for_each(|_| assert!(site.write(A, RECORD)));
    [C, A, B].into_iter().for_each(|node| site.end(node, End::PowerCut));
    zero(site, B, from..newest_frames(&site.machines[&B].disk(SHARD)).1);
    [B, C].into_iter().for_each(|node| site.start(node));
    thread::sleep(15 * SECOND);
}

/// Writes a record, and returns where its flush ends in the open file.
fn write_everywhere(site: &Site) -> u64 {
    assert!(site.write(A, RECORD));
    thread::sleep(SECOND);
    newest_frames(&site.machines[&A].disk(SHARD)).1
}

/// These bytes of a stopped node's open file never reached its disk.
fn zero(site: &Site, node: u32, bytes: Range<u64>) {
    let disk = site.machines[&node].disk(SHARD);
    let zeros = vec![0; usize::try_from(bytes.end - bytes.start).expect("it is small")];
    let file = disk.open(&newest_frames(&disk).0).expect("the file is there");
    file.write_at(&[IoSlice::new(&zeros)], bytes.start, Promise::Durable).expect("the disk works");
}

/// The newest file with frames, and where its data ends.
fn newest_frames(disk: &SimDisk) -> (String, u64) {
    let files = names(disk, |name| SealedFile::sequence_of(name).is_some()).into_iter();
    let mut ends = files.map(|name| (name.clone(), data_end(disk, &name)));
    ends.rfind(|(_, end)| *end > 4096).expect("a file has the records")
}

/// The files that a replica has copied because its leader lacked committed bytes.
pub(super) fn files_kept_aside(disk: &SimDisk) -> Vec<String> {
    names(disk, |name| name.starts_with("copy.cut-"))
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Harm {
    Changed,
    CutShort,
    Removed,
    /// It has what it had some records ago.
    Older,
}

impl Harm {
    fn apply(self, disk: &SimDisk, name: &str, older: Option<&[u8]>) {
        schedule::note(format_args!("{name} is damaged: {self:?}"));
        let end = data_end(disk, name);
        let damaged = match (self, older) {
            (Harm::Changed, _) => {
                let at = below(end);
                (at..end.min(at + 1 + below(20))).try_for_each(|at| disk.flip(name, at, 3))
            }
            (Harm::CutShort, _) => disk.set_len(name, below(end)),
            (Harm::Older, Some(older)) => disk.set_len(name, older.len() as u64).and_then(|()| {
                disk.open(name)?.write_at(&[IoSlice::new(older)], 0, Promise::Durable)
            }),
            (Harm::Removed | Harm::Older, _) => disk.remove(name),
        };
        damaged.and_then(|()| disk.sync_dir()).expect("the file is there");
    }
}

pub(super) fn fill(site: &mut Site) {
    site.found(3);
    for _ in 0..RECORDS {
        site.write(A, RECORD);
    }
    thread::sleep(SECOND);
}

/// The disks of a node go back by some seconds, in which clients write.
pub(super) fn roll_back_any_node(site: &mut Site) {
    let victim = one_of(&[A, B, C]);
    let snapshot = site.machines[&victim].snapshot();
    thread::sleep(Duration::from_millis(below(5_000)));
    site.roll_back(victim, snapshot);
    thread::sleep(5 * SECOND);
    site.await_whole();
}

pub(super) fn damage_any_file(site: &mut Site) {
    let victim = one_of(&[A, B, C]);
    let disk = site.machines[&victim].disk(SHARD);
    let mut files = names(&disk, |name| !name.ends_with(".prepare"));
    // The newest files and the state files are the most delicate.
    let newest = files.split_off(files.len().saturating_sub(8));
    let name = if files.is_empty() || below(2) == 0 { pick(newest) } else { pick(files) };
    let older = contents(&disk, &name).ok();
    for _ in 0..3 {
        site.write(leader(site), RECORD);
    }
    thread::sleep(SECOND);
    let end = one_of(&[None, None, Some(End::Stop), Some(End::Kill), Some(End::PowerCut)]);
    end.inspect(|how| site.end(victim, *how));
    let disk = site.machines[&victim].disk(SHARD);
    if disk.open(&name).is_ok() {
        let harm = one_of(&[Harm::Changed, Harm::CutShort, Harm::Removed, Harm::Older]);
        site.shared.tally.count("disk: file damaged");
        harm.apply(&disk, &name, older.as_deref());
    }
    // A leader whose open file is damaged resigns, perhaps in the middle of a read.
    if end.is_none() && sealed_files(&disk).contains(&name) {
        let streams = site.running().flat_map(|node| served(node.catalog()));
        streams.for_each(|stream| site.shared.clients.check(stream, || None));
    }
    site.start(victim);
    thread::sleep(5 * SECOND);
    site.await_whole();
    let is_repaired = site.wait(REPAIR_MAX, |_| are_replicas_sound(site));
    assert!(is_repaired, "{name} of node {victim} is not repaired: {:#?}", replica_states(site));
    site.await_whole();
}

fn leader(site: &Site) -> u32 {
    site.view().shards[&SHARD].owner.unwrap_or(A)
}

/// Whether all replicas have the same sealed files, and none is damaged or says so.
fn are_replicas_sound(site: &Site) -> bool {
    let files = |node| sealed_files(&site.machines[&node].disk(SHARD));
    let is_sound = |node| {
        let disk = site.machines[&node].disk(SHARD);
        files(node) == files(A)
            && files(node).iter().all(|name| disk.open(name).is_ok())
            && verify(&disk, |_| {}).is_ok_and(|report| report.findings.is_empty())
    };
    site.running().all(|node| node.scrubber.damage().damaged.is_empty())
        && [A, B, C].into_iter().all(is_sound)
}

/// What [`are_replicas_sound`] checks, for the message of a failure.
fn replica_states(site: &Site) -> Vec<String> {
    let on_disk = [A, B, C].map(|node| {
        let disk = site.machines[&node].disk(SHARD);
        let findings = verify(&disk, |_| {}).map(|report| report.findings);
        format!("node {node} has sealed {:?}; findings: {findings:?}", sealed_files(&disk))
    });
    site.running().map(|node| format!("{:?}", node.scrubber.damage())).chain(on_disk).collect()
}

fn names(disk: &SimDisk, is_wanted: impl Fn(&str) -> bool) -> Vec<String> {
    let mut names = disk.list().expect("the disk works");
    names.retain(|name| is_wanted(name));
    names.sort();
    names
}

/// The names of the journal files that have a spare.
fn sealed_files(disk: &SimDisk) -> Vec<String> {
    let all = names(disk, |_| true);
    all.iter().filter_map(|it| SealedFile::sequence_of_spare(it)).map(SealedFile::name_of).collect()
}

fn pick(mut names: Vec<String>) -> String {
    names.swap_remove(usize::try_from(below(names.len() as u64)).expect("there are few"))
}

fn contents(disk: &SimDisk, name: &str) -> io::Result<Vec<u8>> {
    let file = disk.open(name)?;
    file.read_vec(0, usize::try_from(file.len()?).expect("it is small"))
}

/// Behind the last byte of a file that is not zero.
fn data_end(disk: &SimDisk, name: &str) -> u64 {
    let bytes = contents(disk, name).expect("the file is there");
    bytes.iter().rposition(|byte| *byte != 0).map_or(1, |last| last as u64 + 1)
}
