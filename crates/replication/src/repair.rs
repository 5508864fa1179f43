//! Before a node leads, it checks its sealed files and fetches the damaged ones from other replicas. A leader makes
//! the other replicas equal to itself, so its damage would otherwise replace their sound files.
//!
//! Owns both ends of a fetch.

use std::io::{self, BufReader, IoSlice};
use std::sync::Arc;
use std::time::Duration;

use thetis_journal::disk::Promise;
use thetis_journal::{Depth, Disk, Integrity, Position, SealedFile};
use thetis_types::sync::mpsc;
use thetis_types::{ShardId, planted, thread};

use crate::ids::Member;
use crate::link;
use crate::network::{Network, SILENCE_MAX, Socket};
use crate::replica::{Replica, found};
use crate::wire::{self, Data, Receiver, Refusal, Request, Response};

/// Bytes of the newest sealed files that are read whole; of the others, header and footer are read. Clients wait
/// meanwhile.
const READ_WHOLE_BYTES_MAX: u64 = 16 << 20;
/// Damaged files that a node fetches without first offering the shard to a node that may have none.
const FETCHED_AT_ONCE_MAX: usize = 8;
/// How long to wait for the next replica to respond while a file is broken, and while files are only corrupt.
const BROKEN_WAIT_MAX: Duration = Duration::from_secs(10);
const CORRUPT_WAIT_MAX: Duration = Duration::from_secs(2);
/// Bytes of a file in one response.
const PART_BYTES: u64 = 1 << 20;
/// The name of a fetched file until it is verified.
const FETCHED: &str = "copy.fetched.prepare";

/// A sealed file that failed its check.
struct Damaged {
    file: SealedFile,
    /// See [`Integrity::Broken`]. A corrupt file keeps its seal, so it replaces no other replica of it.
    is_broken: bool,
}

/// Repairs `replica`, whose node is to lead in `epoch`. Returns whether a broken file was given up, because no replica
/// has it.
///
/// # Errors
/// The node must not lead now: a file is broken, and a replica that could not be asked may have it.
pub(crate) fn before_leading(
    replica: &Replica,
    epoch: u64,
    members: &[Member],
    network: &Arc<dyn Network>,
) -> Result<bool, Refusal> {
    if planted("mirror: a leader does not check its files") {
        return Ok(false);
    }
    let shard = replica.shard();
    let was_damage_known = !replica.inventory().damaged().is_empty();
    let mut damaged = replica.while_idle(epoch, || find_damage(replica, shard))?;
    if damaged.is_empty() {
        return Ok(false);
    }
    let own = replica.id();
    // A node that was removed from the cluster has no address.
    let others = members.iter().filter(|it| it.copy != own && !it.address.is_empty());
    let mut unasked: Vec<u64> = others.clone().map(|it| it.node).collect();
    if damaged.len() > FETCHED_AT_ONCE_MAX && !was_damage_known && !unasked.is_empty() {
        return Err(Refusal::failed(format!(
            "{} journal files are damaged on this node; another node leads if it can",
            damaged.len()
        )));
    }
    let responses = greet(others.cloned().collect(), shard, epoch, network)?;
    while !damaged.is_empty() {
        let is_broken = damaged.iter().any(|it| it.is_broken);
        let wait = if is_broken { BROKEN_WAIT_MAX } else { CORRUPT_WAIT_MAX };
        let Ok((member, greeted)) = responses.recv_timeout(wait) else { break };
        match greeted.and_then(|()| fetch_all(replica, epoch, &member, &**network, &mut damaged)) {
            Ok(()) => unasked.retain(|node| *node != member.node),
            Err(error) => {
                tracing::warn!(%shard, node = member.node, %error, "could not fetch journal files");
            }
        }
    }
    let broken: Vec<SealedFile> =
        damaged.iter().filter(|it| it.is_broken).map(|it| it.file).collect();
    let Some(first) = broken.first() else { return Ok(false) };
    if !unasked.is_empty() {
        return Err(Refusal::failed(format!(
            "the journal file {} is damaged or missing here, and the nodes {unasked:?} may have it; start or upgrade \
             them, or remove them from the cluster to go on without its records",
            first.name()
        )));
    }
    replica.while_idle(epoch, || give_up(replica, shard, &broken))?;
    Ok(true)
}

/// Checks every file of the inventory.
fn find_damage(replica: &Replica, shard: ShardId) -> io::Result<Vec<Damaged>> {
    let inventory = replica.inventory();
    inventory.add_sealed()?;
    let mut damaged = Vec::new();
    let mut newest_bytes = 0_u64;
    for file in inventory.files().into_iter().rev() {
        let name = file.name();
        if newest_bytes <= READ_WHOLE_BYTES_MAX {
            newest_bytes += length(&**replica.disk(), &name);
        }
        let is_read_whole = newest_bytes <= READ_WHOLE_BYTES_MAX || inventory.is_damaged(&name);
        let depth = if is_read_whole { Depth::Whole } else { Depth::Footer };
        let (is_broken, why) = match inventory.check(&file, depth)? {
            Integrity::Sound => continue,
            Integrity::Replaced => {
                // A release that keeps no inventory has used the directory.
                inventory.forget([name.as_str()])?;
                inventory.add_sealed()?;
                continue;
            }
            Integrity::Corrupt(why) => (false, why),
            Integrity::Broken(why) => (true, why),
        };
        tracing::error!(%shard, file = name, why, "a journal file is damaged or missing");
        damaged.push(Damaged { file, is_broken });
    }
    Ok(damaged)
}

/// Asks all `members` at once whether they can serve a fetch: a node that hangs must not delay the others.
fn greet(
    members: Vec<Member>,
    shard: ShardId,
    epoch: u64,
    network: &Arc<dyn Network>,
) -> io::Result<mpsc::Receiver<(Member, io::Result<()>)>> {
    let (sender, responses) = mpsc::sync_channel(members.len().max(1));
    let sender = Arc::new(sender);
    for member in members {
        let sender = Arc::clone(&sender);
        let network = Arc::clone(network);
        let ask = move || {
            // Every version understands a fence, and refuses it if the version is too new.
            let versions = wire::FETCH_SINCE..=*wire::VERSIONS.end();
            let fenced = link::fence_in(versions, &member.address, &*network, shard, epoch);
            // The repair may be over by now.
            let _ = sender.try_send((member, fenced.map(drop).map_err(io::Error::other)));
        };
        thread::Builder::new().name("mirror-repair".into()).spawn(ask)?;
    }
    Ok(responses)
}

/// Restores the files that `member` has undamaged, and takes them out of `damaged`.
fn fetch_all(
    replica: &Replica,
    epoch: u64,
    member: &Member,
    network: &dyn Network,
    damaged: &mut Vec<Damaged>,
) -> io::Result<()> {
    let shard = replica.shard();
    let disk = &**replica.disk();
    for place in (0..damaged.len()).rev() {
        let file = damaged[place].file;
        let fetched = fetch(disk, shard, &file, &member.address, network);
        let is_better = match fetched {
            Ok(Some(Integrity::Sound)) => true,
            // A few changed bytes lose fewer records than a missing end does.
            Ok(Some(Integrity::Corrupt(_))) => length(disk, &file.name()) < length(disk, FETCHED),
            _ => false,
        };
        if !is_better {
            found(disk.remove(FETCHED))?;
            fetched?;
            continue;
        }
        let is_sound = matches!(fetched, Ok(Some(Integrity::Sound)));
        let restore = || replica.inventory().restore(&file, FETCHED, is_sound);
        replica.while_idle(epoch, restore).map_err(io::Error::other)?;
        tracing::warn!(%shard, file = file.name(), node = member.node, is_sound, "restored a journal file from another replica");
        if is_sound {
            damaged.remove(place);
        } else {
            damaged[place].is_broken = false;
        }
    }
    Ok(())
}

/// The bytes of a file; none if it cannot be opened.
fn length(disk: &dyn Disk, name: &str) -> u64 {
    disk.open(name).and_then(|io| io.len()).unwrap_or(0)
}

/// Downloads `file` from the node at `address` to [`FETCHED`] and checks all of it; `None` if the node does not have it.
fn fetch(
    disk: &dyn Disk,
    shard: ShardId,
    file: &SealedFile,
    address: &str,
    network: &dyn Network,
) -> io::Result<Option<Integrity>> {
    let socket = network.connect(address)?;
    socket.set_patience(SILENCE_MAX)?;
    let SealedFile { sequence, id, crc, .. } = *file;
    let request = Request::Fetch { shard: shard.0, sequence, id, crc };
    wire::send(&mut &*socket, &request, &Data::default())?;
    let mut responses = Receiver::new(BufReader::new(&*socket));
    let mut target = None;
    let mut at = 0;
    loop {
        let (len, data) = match responses.receive()? {
            (Response::Part { len }, data) if !data.is_empty() => (len, data),
            (Response::NoFile, _) => return Ok(None),
            (Response::Refused(refusal), _) => return Err(io::Error::other(refusal)),
            (response, _) => return Err(link::unexpected(&response)),
        };
        let io = match &target {
            Some(io) => io,
            None => target.insert(disk.create(FETCHED, len)?),
        };
        io.write_at(&[IoSlice::new(data)], at, Promise::Handed)?;
        at += data.len() as u64;
        if at >= len {
            io.sync()?;
            return file.check(disk, FETCHED, Depth::Whole).map(Some);
        }
    }
}

/// Goes on without files that no replica has. The journal's open keeps what is left of them.
fn give_up(replica: &Replica, shard: ShardId, files: &[SealedFile]) -> io::Result<()> {
    let names: Vec<String> = files.iter().map(SealedFile::name).collect();
    tracing::error!(%shard, files = ?names, "no replica has these journal files undamaged");
    replica.inventory().forget(names.iter().map(String::as_str))
}

/// Responds to [`Request::Fetch`]. The node that asks verifies the bytes.
pub(crate) fn send_file(
    disk: &dyn Disk,
    (sequence, id, crc): (u64, u64, u32),
    mut socket: &dyn Socket,
) -> io::Result<()> {
    let file = SealedFile { sequence, id, crc, end: Position(0) };
    let name = file.name();
    if let Integrity::Broken(_) | Integrity::Replaced = file.check(disk, &name, Depth::Footer)? {
        return wire::send(&mut socket, &Response::NoFile, &Data::default());
    }
    let io = disk.open(&name)?;
    let len = io.len()?;
    let mut at = 0;
    while at < len {
        let bytes = (len - at).min(PART_BYTES);
        let part = io.read_vec(at, usize::try_from(bytes).map_err(io::Error::other)?)?;
        wire::send(&mut socket, &Response::Part { len }, &Data::new(part))?;
        at += bytes;
    }
    Ok(())
}
