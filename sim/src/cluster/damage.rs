//! Sealed files are damaged on one node, which then leads the first shard. No record may be lost.

use thetis_journal::{Disk, SealedFile};
use thetis_types::thread;

use super::machine::End;
use super::play_steps;
use super::scenarios::{A, B, C, RECORD, SECOND, SHARD};
use super::site::Site;
use crate::chance::{below, one_of};
use crate::{Outcome, Setting};

/// Records that fill several files.
const RECORDS: usize = 70;

/// Plays the damage that a seed chooses.
#[must_use]
pub fn play_damage(setting: Setting) -> Outcome {
    play_steps(setting, steps)
}

fn steps(site: &mut Site) {
    site.found(3);
    for _ in 0..RECORDS {
        site.write(A, RECORD);
    }
    thread::sleep(SECOND);
    let victim = one_of(&[A, B, C]);
    damage_a_file(site, victim);
    // Each of the others stops once, so the victim gets the shard sooner or later.
    for node in [A, B, C].into_iter().filter(|node| *node != victim).chain([victim]) {
        site.end(node, one_of(&[End::Stop, End::Kill, End::PowerCut]));
        thread::sleep(5 * SECOND);
        site.start(node);
        site.await_whole();
    }
}

fn damage_a_file(site: &Site, node: u32) {
    let disk = site.machines[&node].disk(SHARD);
    let mut spares = disk.list().expect("the disk works");
    spares.retain(|name| SealedFile::sequence_of_spare(name).is_some());
    spares.sort();
    let spare = &spares[usize::try_from(below(spares.len() as u64)).expect("there are few")];
    let file = SealedFile::from_spare(&disk, spare).expect("the disk works");
    let name = file.expect("the spare is sound").name();
    let bytes = disk.open(&name).and_then(|file| file.len()).expect("the file is there");
    let damaged = match below(4) {
        0 => disk.set_len(&name, below(bytes)),
        1 => disk.flip(&name, bytes - 1 - below(100), 0),
        2 => disk.remove(&name),
        _ => disk.remove(&name).and_then(|()| disk.remove(spare)),
    };
    damaged.and_then(|()| disk.sync_dir()).expect("the file is there");
}
