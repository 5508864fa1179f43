//! Bytes that go bad while nobody looks: a flipped bit, or a sector that was written where another belongs.
//! What is read afterwards is right, or told to be damaged: never wrong, and never an early end.

use thetis_journal::disk::Disk as _;
use thetis_journal::sim::SimDisk;
use thetis_object::{ObjectKey, ObjectStore as _};
use thetis_stream::Stream;
use thetis_types::{Offset, schedule};

use crate::chance::below;
use crate::node::{Node, Trouble};
use crate::world::World;

const SECTOR: u64 = 512;

/// Damages what a closed store left, and reads everything.
pub(crate) fn rot(world: &World) {
    let disk = world.disk.lock().clone();
    for _ in 0..1 + below(3) {
        match below(3) {
            0 => flip_object(world),
            1 => misdirect(world, &disk),
            _ => flip_file(world, &disk),
        }
    }
    let node = Node::start(world, disk, Trouble::default());
    let node =
        node.unwrap_or_else(|why| panic!("SAME-VIEW: damage keeps a store from opening: {why}"));
    for id in world.oracle.streams() {
        let stream = node.store.get(id);
        let stream =
            stream.unwrap_or_else(|| panic!("SAME-VIEW: {id} is gone with some of its bytes"));
        read_around(world, &stream);
    }
    node.store.close().expect("nothing fails any more");
}

fn flip_object(world: &World) {
    let all = ObjectKey::new("log").expect("a name");
    let objects = world.objects.list(&all, None, 1_000).expect("memory does not fail").objects;
    if objects.is_empty() {
        return;
    }
    let object = &objects[usize::try_from(below(objects.len() as u64)).expect("a length")];
    let (byte, bit) = (below(object.size), below(8));
    schedule::note(format_args!("bit {bit} of byte {byte} of {} flips", object.key));
    world.objects.damage(&object.key, |bytes| {
        bytes[usize::try_from(byte).expect("it is in memory")] ^= 1 << bit;
    });
    world.tally.count("objects: bit flips");
}

/// A file, and a sector within it.
fn place(disk: &SimDisk) -> Option<(String, u64)> {
    let names = disk.list().expect("the disk is well");
    let name = names.get(usize::try_from(below(names.len().max(1) as u64)).expect("a length"))?;
    let bytes = disk.open(name).and_then(|file| file.len()).expect("it was listed");
    (bytes >= SECTOR).then(|| (name.clone(), below(bytes / SECTOR) * SECTOR))
}

fn flip_file(world: &World, disk: &SimDisk) {
    let Some((name, at)) = place(disk) else { return };
    let (byte, bit) = (at + below(SECTOR), u32::try_from(below(8)).expect("small"));
    schedule::note(format_args!("bit {bit} of byte {byte} of {name} flips"));
    disk.flip(&name, byte, bit).expect("it is there");
    world.tally.count("disk: bit flips");
}

fn misdirect(world: &World, disk: &SimDisk) {
    let (Some((from, at)), Some((to, instead))) = (place(disk), place(disk)) else { return };
    schedule::note(format_args!("sector {at} of {from} is written to {instead} of {to}, too"));
    let mut sector = vec![0; usize::try_from(SECTOR).expect("small")];
    let read = disk.open(&from).and_then(|file| file.read_at(&mut sector, at));
    read.expect("the disk is well");
    for (byte, value) in (instead..).zip(sector) {
        disk.set_byte(&to, byte, value).expect("it is there");
    }
    world.tally.count("disk: write misdirected");
}

/// Reads a stream to its end, past what is damaged.
fn read_around(world: &World, stream: &Stream) {
    let mut from = Offset(0);
    let before = world.oracle.before_read(stream.id());
    loop {
        match stream.scan(from, 10_000) {
            Ok(read) => match world.oracle.read(stream.id(), from, before, &read) {
                Some(next) => from = next,
                None => return,
            },
            Err(error) => {
                schedule::note(format_args!("{} at {from}: {error}", stream.id()));
                world.tally.count("read told damage");
                from = from.plus(1);
            }
        }
    }
}
