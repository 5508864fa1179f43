//! What a power loss can leave of a shard: one follower's merged write is torn, and the other follower's disk has lost its
//! tail. Both end below the floor, so the shard must wait for its intact leader.

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;
use thetis_e2e::cluster::list;

use super::damage::{SECTOR_BYTES, Target, files_below};
use super::nodes::Supervisor;

/// After this time the floor is above what was written before. It is four times what a leader should need.
pub(super) const FLOOR_AGE_MAX: Duration = Duration::from_secs(8);
const HEADER_BYTES: usize = 4096;
/// Several of the leader's flushes, so that the later ones prove that the torn one was durable.
const MERGED_BYTES: usize = 96 << 10;
/// How far that write ends before the other follower does.
const LAG_BYTES: usize = 8 << 10;
/// The beginning of the merged write, which did not reach the disk. Less than a block could be only padding.
const TORN_BYTES: usize = 8 << 10;

/// Where a shard's journal ended at some moment.
pub(super) struct Tail {
    pub(super) shard: u64,
    epoch: u64,
    pub(super) leader: usize,
    /// The open file on each follower.
    files: [PathBuf; 2],
    end: usize,
}

impl Tail {
    /// Of all shards whose open file has enough bytes.
    pub(super) fn all(nodes: &Supervisor) -> Vec<Tail> {
        let views = nodes.views();
        list(&views[0]["shards"]).iter().filter_map(|it| Tail::of(nodes, &views, it)).collect()
    }

    fn of(nodes: &Supervisor, views: &[Value], described: &Value) -> Option<Tail> {
        let index_of = |id: &Value| views.iter().position(|view| view["node"] == *id);
        let shard = described["shard"].as_u64()?;
        let leader = index_of(&described["owner"])?;
        let name = if shard == 0 { "journal".to_owned() } else { format!("journal-{shard}") };
        let replicas = list(&described["copies"]).iter().filter_map(|it| index_of(&it["node"]));
        let mut followers =
            replicas.filter(|it| *it != leader).map(|it| nodes.data(it).join(&name));
        let directories = [followers.next()?, followers.next()?];
        let (file, end) = last_written(&directories[0])?;
        let name = file.file_name()?;
        let files = directories.map(|directory| directory.join(name));
        let epoch = described["epoch"].as_u64()?;
        (end >= HEADER_BYTES + MERGED_BYTES + LAG_BYTES).then_some(Tail {
            shard,
            epoch,
            leader,
            files,
            end,
        })
    }

    /// Whether the same leader has gone on writing to the same file.
    pub(super) fn is_continued_by(&self, later: &Tail) -> bool {
        self.epoch == later.epoch && self.files == later.files && self.end <= later.end
    }

    /// Changes the files of the stopped followers, unless they were sealed in the last moment. Returns how many it changed.
    pub(super) fn tear(&self) -> u64 {
        let open = |path: &PathBuf| {
            let (_, end) = last_written(path.parent()?).filter(|(last, _)| last == path)?;
            Some((File::options().write(true).open(path).ok()?, end))
        };
        let [Some((torn, torn_end)), Some((cut, cut_end))] = self.files.each_ref().map(open) else {
            return 0;
        };
        let merged = self.end - LAG_BYTES - MERGED_BYTES;
        zero(&torn, merged..merged + TORN_BYTES);
        zero(&torn, merged + MERGED_BYTES..torn_end);
        zero(&cut, self.end - SECTOR_BYTES..cut_end);
        2
    }
}

/// The newest open file that has frames, and the end of its last sector in use.
fn last_written(journal: &std::path::Path) -> Option<(PathBuf, usize)> {
    let mut files = files_below(journal);
    files.sort();
    let open = files.into_iter().rev().filter(|file| Target::of(file) == Target::OpenFile);
    // The newest one may only be prepared. An older one may lack its spare because the disk was full.
    open.take(2).find_map(|file| {
        let last =
            fs::read(&file).ok()?.chunks(SECTOR_BYTES).rposition(|it| it != [0; SECTOR_BYTES])?;
        Some((file, (last + 1) * SECTOR_BYTES)).filter(|(_, end)| *end > HEADER_BYTES)
    })
}

fn zero(file: &File, bytes: Range<usize>) {
    file.write_all_at(&vec![0; bytes.len()], bytes.start as u64).expect("the disk works");
}
