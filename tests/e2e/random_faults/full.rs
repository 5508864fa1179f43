//! Fills the disks of all nodes: most of each with a file that holds no data, and the rest with a topic.

use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use tempfile::NamedTempFile;
use thetis_e2e::seed::Dice;
use thetis_e2e::wire::batch::Producer;
use thetis_e2e::wire::code;

use super::raw;

/// What the topic gets of a disk. It differs between the nodes, so that a follower can be full before its leader.
const ROOM_BYTES: std::ops::Range<u64> = 60 << 20..64 << 20;
const RECORD_BYTES: usize = 400_000;

/// Takes the free space of a disk until it is dropped, except for the topic's room.
pub(super) fn ballast(data: PathBuf, dice: &mut Dice) -> NamedTempFile {
    let bytes = free_bytes(&data) - dice.between(ROOM_BYTES.start, ROOM_BYTES.end);
    let file = NamedTempFile::new_in(data).expect("the disk has room");
    fallocate(&file, FallocateFlags::empty(), 0, bytes).expect("the disk has room");
    file
}

pub(super) fn free_bytes(data: &Path) -> u64 {
    let disk = statvfs(data).expect("the disk is mounted");
    disk.f_bavail * disk.f_frsize
}

/// Writes to all partitions in turn until none acknowledges. Returns how many then report a storage error.
pub(super) fn flood(bootstrap: &str, topic: &str, partitions: usize) -> u64 {
    let batch = raw::batch_of(&vec![b'x'; RECORD_BYTES], Producer::ANONYMOUS);
    loop {
        let write = |partition| Some(raw::produce(bootstrap, topic, partition, &batch)?.code);
        let codes = Vec::from_iter((0..).take(partitions).filter_map(write));
        if !codes.contains(&code::NONE) {
            return codes.iter().map(|it| u64::from(*it == code::KAFKA_STORAGE_ERROR)).sum();
        }
    }
}
