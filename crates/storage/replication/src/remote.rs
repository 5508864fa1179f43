//! Reads ranges of a journal file from the replica on another node. Owns both ends of such a read; verifies nothing.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use thetis_journal::disk::Source;
use thetis_journal::{Disk, LocalSource, SealedFile, is_damage};
use thetis_types::ShardId;

use crate::network::{Network, Socket, connect_within};
use crate::peer::Peer;
use crate::request::unexpected;
use crate::wire::{self, DATA_BYTES_MAX, Data, Receiver, Refusal, Request, Response};

/// How long a node may take to accept a connection, and to respond. A reader waits meanwhile.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The other replicas of a shard, in the order in which they are asked.
#[derive(Clone)]
pub(crate) struct Remotes {
    pub(crate) network: Arc<dyn Network>,
    pub(crate) shard: ShardId,
    pub(crate) peers: Vec<Peer>,
}

impl Remotes {
    /// One source for each replica's file with this sequence number. Each connects when it is first read.
    pub(crate) fn sources(&self, sequence: u64) -> Vec<Box<dyn Source>> {
        // A node that was removed from the cluster has no address.
        let peers = self.peers.iter().filter(|peer| !peer.address.is_empty());
        let source = |peer: &Peer| {
            Box::new(RemoteFile {
                network: Arc::clone(&self.network),
                peer: peer.clone(),
                shard: self.shard,
                sequence,
                socket: None,
            }) as Box<dyn Source>
        };
        peers.map(source).collect()
    }
}

struct RemoteFile {
    network: Arc<dyn Network>,
    peer: Peer,
    shard: ShardId,
    sequence: u64,
    socket: Option<Arc<dyn Socket>>,
}

impl RemoteFile {
    /// Connects in a thread of its own: the reader's thread may belong to an async runtime, in which the network
    /// cannot block.
    fn connect(&self) -> io::Result<Arc<dyn Socket>> {
        let socket = connect_within(&self.network, &self.peer, TIMEOUT)?;
        socket.set_timeout(TIMEOUT)?;
        Ok(socket)
    }

    fn ask(&mut self, socket: Arc<dyn Socket>, at: u64, bytes: u64) -> io::Result<Vec<u8>> {
        let mut responses = Receiver::new(&*socket);
        let mut all = Vec::new();
        loop {
            let done = all.len() as u64;
            let wanted = (bytes - done).min(DATA_BYTES_MAX as u64);
            let request = Request::Read {
                shard: self.shard.0,
                sequence: self.sequence,
                at: at + done,
                bytes: wanted,
            };
            wire::send(&mut &*socket, &request, &Data::default())?;
            let part = match responses.receive()? {
                (Response::Part, part) => part,
                (Response::Refused(refusal), _) => return Err(io::Error::other(refusal)),
                (response, _) => return Err(unexpected(&response)),
            };
            all.extend_from_slice(part);
            if (part.len() as u64) < wanted || all.len() as u64 >= bytes {
                self.socket = Some(Arc::clone(&socket));
                return Ok(all);
            }
        }
    }
}

impl Source for RemoteFile {
    fn read(&mut self, at: u64, bytes: u64) -> io::Result<Vec<u8>> {
        // The other node closes a connection that was idle for long.
        if let Some(Ok(found)) = self.socket.take().map(|socket| self.ask(socket, at, bytes)) {
            return Ok(found);
        }
        self.connect().and_then(|socket| self.ask(socket, at, bytes)).inspect_err(|error| {
            let file = SealedFile::name_of(self.sequence);
            tracing::warn!(shard = %self.shard, file, address = self.peer.address, %error, "could not read from another replica");
        })
    }
}

/// The data for the response to [`Request::Read`].
pub(crate) fn read(disk: &dyn Disk, sequence: u64, at: u64, bytes: u64) -> Result<Data, Refusal> {
    if bytes > DATA_BYTES_MAX as u64 {
        return Err(Refusal::failed(format!(
            "{bytes} bytes are too many for one read; ask for at most {DATA_BYTES_MAX}"
        )));
    }
    match disk.open(&SealedFile::name_of(sequence)) {
        Ok(file) => Ok(Data::new(LocalSource::new(file).read(at, bytes)?)),
        Err(error) if is_damage(&error) => Ok(Data::default()),
        Err(error) => Err(error.into()),
    }
}
