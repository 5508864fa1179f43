//! The messages between a leader and a replica, as specified in `docs/design/replication.md`.

use std::io::{self, BufReader, IoSlice, Read, Write};
use std::ops::RangeInclusive;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thetis_journal::Seal;
use thetis_journal::disk::{Promise, ReadBuffer};
use thetis_types::crc::{crc32c, crc32c_append};
use thetis_types::resize_zeroed;

use crate::ids::{Reach, ReplicaId};
use crate::network::Socket;

/// Versions of the protocol that this release speaks. A release speaks those of the one before it, too.
pub(crate) const VERSIONS: RangeInclusive<u16> = 1..=2;
/// The first version whose leaders check their files.
pub(crate) const CHECKED_SINCE: u16 = 2;
/// The first version whose replicas fetch files from each other.
pub(crate) const FETCHES_SINCE: u16 = 2;
/// Maximum bytes of file data in one message.
pub(crate) const DATA_BYTES_MAX: usize = 4 << 20;
/// Maximum bytes of a message's other fields. The longest is the list of all sealed files of a replica.
const FIELDS_BYTES_MAX: usize = 16 << 20;
/// Bytes before the fields.
const HEAD: usize = 16;
/// The memory alignment that direct writes require.
const BLOCK: usize = 4096;
/// PERF: from this size on, a device takes data faster from a huge page (`docs/design/journal-io.md`).
const LARGE_BYTES_MIN: usize = 16 << 10;

/// What a replica is asked.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Refuse every epoch before this one from now on, and say how far you go.
    Fence { version: u16, shard: u32, epoch: u64 },
    /// The changes of this leader follow. A session is one attempt of a node to lead.
    Attach { version: u16, shard: u32, epoch: u64, session: u64, replica: ReplicaId },
    /// Stages part of a file for a later switch: the data, followed by `zeros` zero bytes, at offset `at`. The file has
    /// `len` bytes.
    Stage { file: u64, len: u64, at: u64, zeros: u64 },
    /// Replace the replica's contents with the staged files. It then equals the leader as of change `number`.
    Switch { number: u64, files: Vec<Placed> },
    /// The next change.
    Change { number: u64, change: Change },
    /// Are you there?
    Ping,
    /// Send these bytes of the journal file with this sequence number.
    Read { shard: u32, sequence: u64, at: u64, bytes: u64 },
    /// A fence for a replica that reported no position: say where your last frame is.
    Survey { shard: u32, epoch: u64 },
    /// The message's data is a call to another part of the node.
    Call { kind: u8 },
    /// Stage a sealed file from another replica. The data are the number of that replica's node.
    Fetch(Fetch),
    /// The data are a regrouping plan. Build its files, and keep them while this connection lasts.
    Regroup { shard: u32, epoch: u64, session: u64, bytes_per_second: u64 },
    /// A fence for a copied directory: if it has this id, it gets a new one first.
    Renew { shard: u32, epoch: u64, replica: ReplicaId },
}

/// A sealed file that a replica is to copy from another one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Fetch {
    /// The number that the leader gave the file, and the file's length.
    pub(crate) file: u64,
    pub(crate) len: u64,
    /// This and the next three fields form the file's [`thetis_journal::SealedFile`].
    pub(crate) sequence: u64,
    pub(crate) id: u64,
    pub(crate) crc: u32,
    pub(crate) end: u64,
    /// The address of the other replica.
    pub(crate) from: String,
    pub(crate) bytes_per_second: u64,
}

/// A file of the leader.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Placed {
    /// The number that the leader gave it for this session.
    pub(crate) file: u64,
    pub(crate) name: String,
    /// The replica already had an identical file, so it was not staged.
    pub(crate) is_kept: bool,
}

/// One change to a shard's directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    Create {
        file: u64,
        name: String,
        bytes: u64,
    },
    /// Writes the data of the message, followed by `zeros` zero bytes.
    Write {
        file: u64,
        at: u64,
        zeros: u64,
        #[serde(with = "WirePromise")]
        level: Promise,
    },
    Sync {
        file: u64,
    },
    Truncate {
        file: u64,
        bytes: u64,
    },
    Rename {
        file: u64,
        name: String,
    },
    Remove {
        file: u64,
    },
    SyncDir,
    /// The file that the replica has built for a regrouping gets a number and its name.
    Adopt {
        file: u64,
        from: String,
        name: String,
    },
}

/// [`Promise`] on the wire.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Promise")]
enum WirePromise {
    Nothing,
    Handed,
    Durable,
}

/// What a replica sends back.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    /// To [`Request::Fence`], [`Request::Survey`] and [`Request::Renew`].
    Fenced { replica: ReplicaId, reach: Reach },
    /// To [`Request::Attach`]. With `applied`, the replica follows this session and has everything up to that change.
    /// Without it, all files must be staged again, except for those listed in `sealed`.
    Attached { applied: Option<u64>, sealed: Vec<(String, Sealed)> },
    /// The replica has all changes up to this one, each with the requested durability.
    Done { number: u64 },
    /// To [`Request::Ping`].
    Alive,
    /// The connection ends.
    Refused(Refusal),
    /// To [`Request::Read`]. The data are shorter than was asked where the file ends, and empty if it is missing.
    Part,
    /// To [`Request::Call`]. The data are a piece of the response.
    Called { is_last: bool },
    /// To a [`Request::Ping`] after a [`Request::Fetch`] has ended, in place of `Alive`.
    Fetched { file: u64, is_sound: bool },
    /// To a [`Request::Ping`] after the files of a [`Request::Regroup`] are built, in place of `Alive`.
    Regrouped { digest: u32 },
}

/// Why a replica refuses a request. The refused request had no effect.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// A later leader, or a takeover, has fenced the replica.
    #[error("the replica is fenced by epoch {epoch}")]
    Fenced {
        /// The epoch at which it is fenced.
        epoch: u64,
    },
    /// The node's replica of the shard is not the requested one: its disk was replaced or emptied.
    #[error(
        "the node has {copy} of the shard, not the one asked for; its disk was replaced or emptied"
    )]
    OtherReplica {
        /// The id of the replica that the node has.
        copy: ReplicaId,
    },
    /// The node itself leads the shard, or is about to.
    #[error("the node serves the shard itself")]
    Owner,
    /// The two nodes have no protocol version in common.
    #[error(
        "the node speaks version {version} of the protocol, and this one does not; between their releases is \
         another one: upgrade the older node to that first"
    )]
    Version {
        /// The highest version that the refusing node speaks.
        version: u16,
    },
    /// The replica's disk failed, or the request is invalid.
    #[error("{why}")]
    Failed {
        /// What happened.
        why: String,
    },
}

/// [`Seal`] on the wire.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Sealed {
    file: u64,
    bytes: u64,
    crc: u32,
}

/// File data that is being sent, with its checksum, which is computed once for all replicas.
#[derive(Clone, Debug, Default)]
pub(crate) struct Data {
    pub(crate) parts: Vec<Bytes>,
    crc: u32,
}

impl From<Seal> for Sealed {
    fn from(Seal { file, bytes, crc }: Seal) -> Sealed {
        Sealed { file, bytes, crc }
    }
}

impl Refusal {
    /// [`Refusal::Failed`] for this reason.
    pub fn failed(why: impl ToString) -> Refusal {
        Refusal::Failed { why: why.to_string() }
    }
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Refusal {
        Refusal::failed(error)
    }
}

impl Data {
    pub(crate) fn new(bytes: Vec<u8>) -> Data {
        Data::of_parts(vec![bytes.into()])
    }

    pub(crate) fn of_parts(parts: Vec<Bytes>) -> Data {
        Data { crc: parts.iter().fold(0, |crc, part| crc32c_append(crc, part)), parts }
    }

    pub(crate) fn len(&self) -> usize {
        self.parts.iter().map(Bytes::len).sum()
    }
}

/// Sends one message with the bytes that belong to it.
pub(crate) fn send(out: &mut impl Write, message: &impl Serialize, data: &Data) -> io::Result<()> {
    Outgoing::new(message, data)?.send(out)
}

/// Messages on their way out.
#[derive(Debug, Default)]
pub(crate) struct Outgoing {
    head: Vec<u8>,
    parts: Vec<Bytes>,
    /// Bytes that the socket has taken.
    sent: usize,
}

impl Outgoing {
    pub(crate) fn new(message: &impl Serialize, data: &Data) -> io::Result<Outgoing> {
        thetis_net::peer::count_message();
        // Room for the fields of a write or of its acknowledgement.
        let mut head = Vec::with_capacity(4 * HEAD);
        head.resize(HEAD, 0);
        postcard::to_extend(message, &mut head).map_err(io::Error::other)?;
        let length = |bytes: usize| u32::try_from(bytes).map_err(io::Error::other);
        let fields = &head[HEAD..];
        let words = [length(fields.len())?, crc32c(fields), length(data.len())?, data.crc];
        head[..HEAD].copy_from_slice(words.map(u32::to_le_bytes).as_flattened());
        Ok(Outgoing { head, parts: data.parts.clone(), sent: 0 })
    }

    /// Adds a message of which nothing was sent.
    pub(crate) fn append(&mut self, next: Outgoing) {
        if self.head.is_empty() {
            *self = next;
        } else {
            self.parts.push(next.head.into());
            self.parts.extend(next.parts);
        }
    }

    fn slices(&self) -> Vec<IoSlice<'_>> {
        let parts = self.parts.iter().map(|part| IoSlice::new(part));
        std::iter::once(IoSlice::new(&self.head)).chain(parts).collect()
    }

    /// Sends as much as possible without blocking. Returns the message if [`Outgoing::send`] has to send the rest. A
    /// failure also returns the message, and that call then reports the error.
    pub(crate) fn try_send(self, socket: &dyn Socket) -> Option<Outgoing> {
        let sent = socket.try_send(&self.slices())?;
        Some(Outgoing { sent, ..self })
    }

    pub(crate) fn send(&self, out: &mut impl Write) -> io::Result<()> {
        if self.parts.is_empty() {
            return out.write_all(&self.head[self.sent..]).and_then(|()| out.flush());
        }
        let mut rest = &mut self.slices()[..];
        IoSlice::advance_slices(&mut rest, self.sent);
        while !rest.is_empty() {
            match out.write_vectored(rest) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(sent) => IoSlice::advance_slices(&mut rest, sent),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        out.flush()
    }
}

/// Receives messages, one after the other.
pub(crate) struct Receiver<R> {
    from: R,
    fields: Vec<u8>,
    /// A buffer in which the data start at a block boundary, as direct writes require.
    data: Vec<u8>,
    /// The buffer for large data, if the data fits into a huge page.
    huge: Option<ReadBuffer>,
}

impl<R: Read> Receiver<R> {
    pub(crate) fn new(from: R) -> Receiver<R> {
        Receiver { from, fields: Vec::new(), data: Vec::new(), huge: None }
    }

    /// The next message and its data.
    ///
    /// # Errors
    /// The connection failed; `InvalidData` for an invalid message. Lengths are checked before memory is allocated.
    pub(crate) fn receive<M: DeserializeOwned>(&mut self) -> io::Result<(M, &[u8])> {
        self.receive_with(|_| ()).map(|(message, data, ())| (message, data))
    }

    /// Reads ahead by up to `bytes` from now on.
    pub(crate) fn buffered(self, bytes: usize) -> Receiver<BufReader<R>> {
        Receiver::new(BufReader::with_capacity(bytes, self.from))
    }

    /// Like `receive`, but also calls `look` on the connection after the message was read, and returns its result.
    fn receive_with<M: DeserializeOwned, T>(
        &mut self,
        look: impl FnOnce(&R) -> T,
    ) -> io::Result<(M, &[u8], T)> {
        let invalid = |why: &'static str| io::Error::new(io::ErrorKind::InvalidData, why);
        let mut head = [0; HEAD];
        self.from.read_exact(&mut head)?;
        let [fields, fields_crc, data, data_crc] = words_of(&head);
        let (fields, data) = (fields as usize, data as usize);
        if fields > FIELDS_BYTES_MAX || data > DATA_BYTES_MAX {
            return Err(invalid("a message is longer than any may be"));
        }
        self.fields.resize(fields, 0);
        self.from.read_exact(&mut self.fields)?;
        if crc32c(&self.fields) != fields_crc {
            return Err(invalid("the checksum of a message differs"));
        }
        let bytes = if (LARGE_BYTES_MIN..=ReadBuffer::BYTES).contains(&data) {
            &mut self.huge.get_or_insert_default()[..data]
        } else {
            if self.data.len() < data + BLOCK {
                resize_zeroed(&mut self.data, data + BLOCK);
            }
            let start = self.data.as_ptr().addr().wrapping_neg() % BLOCK;
            &mut self.data[start..start + data]
        };
        self.from.read_exact(bytes)?;
        if crc32c(bytes) != data_crc {
            return Err(invalid("the checksum of a message's data differs"));
        }
        let message = postcard::from_bytes(&self.fields);
        let message = message.map_err(|_| invalid("a message of an unknown kind"))?;
        Ok((message, bytes, look(&self.from)))
    }
}

impl<R: Read> Receiver<BufReader<R>> {
    /// [`Receiver::receive`], and whether all of the next message has arrived as well.
    pub(crate) fn receive_and_peek<M: DeserializeOwned>(&mut self) -> io::Result<(M, &[u8], bool)> {
        self.receive_with(|from| {
            from.buffer().split_first_chunk().is_some_and(|(head, rest)| {
                let [fields, _, data, _] = words_of(head);
                u64::from(fields) + u64::from(data) <= rest.len() as u64
            })
        })
    }
}

fn words_of(head: &[u8; HEAD]) -> [u32; 4] {
    std::array::from_fn(|at| u32::from_le_bytes(head.as_chunks().0[at]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_arrive_whole_or_not_at_all() {
        let change = Change::Write { file: 3, at: 4096, zeros: 9, level: Promise::Durable };
        let sent = Request::Change { number: 7, change };
        let mut bytes = Vec::new();
        send(&mut bytes, &sent, &Data::new(vec![5; 5000])).unwrap();
        send(&mut bytes, &Request::Ping, &Data::default()).unwrap();
        let mut receiver = Receiver::new(&bytes[..]);
        let (received, data) = receiver.receive::<Request>().unwrap();
        assert_eq!((received, data), (sent, &[5; 5000][..]));
        assert_eq!(data.as_ptr().addr() % BLOCK, 0);
        assert_eq!(receiver.receive::<Request>().unwrap(), (Request::Ping, &[][..]));
        for place in (0..bytes.len()).step_by(7) {
            let mut bytes = bytes.clone();
            bytes[place] ^= 16;
            let mut receiver = Receiver::new(&bytes[..]);
            let first = receiver.receive::<Request>().is_ok();
            let both = first && receiver.receive::<Request>().is_ok();
            assert!(!both, "a flipped bit in byte {place}");
        }
    }

    #[test]
    fn no_memory_is_taken_for_an_impossible_length() {
        let mut receiver = Receiver::new(&[255; 100][..]);
        assert_eq!(receiver.receive::<Request>().unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert!(receiver.fields.is_empty() && receiver.data.is_empty());
    }
}
