//! The calls between nodes (docs/design/peer-port.md#calls). Each has one definition, which both ends use: its number, its
//! request and its response. The replica service carries the bytes.

use std::collections::BTreeMap;
use std::io;
use std::marker::PhantomData;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thetis_meta::LeaseId;
use thetis_replication::{Peer, ReplicaService, TrialCall};

use crate::planner::DiskUse;

/// Records that a stream wrote in one of the node's shards before it moved.
pub(crate) const EARLIER_PART: PeerCall<Vec<u8>, Vec<u8>> = PeerCall(1, PhantomData);
/// The load of the node and of its partitions.
pub(crate) const LOAD: PeerCall<LoadRequest, LoadReport> = PeerCall(2, PhantomData);
/// Asks the node to read some metadata keys again.
pub(crate) const CATCH_UP: PeerCall<Vec<u8>, ()> = PeerCall(3, PhantomData);
/// The time on the node.
pub(crate) const TIME: PeerCall<(), TimeResponse> = PeerCall(4, PhantomData);
/// How long the disks of the two nodes take for a flush.
pub(crate) const DISK_DELAY: PeerCall<Option<DiskReport>, DiskReport> = PeerCall(5, PhantomData);
/// Returns the request, to test whether large messages pass.
pub(crate) const ECHO: PeerCall<Vec<u8>, Vec<u8>> = PeerCall(6, PhantomData);
/// How long ago the node has renewed its lease.
pub(crate) const LEASE_AGE: PeerCall<(), LeaseAge> = PeerCall(7, PhantomData);
/// How often the node's backup of the metadata has reached the bucket.
pub(crate) const BACKUP_ROUNDS: PeerCall<(), BackupRounds> = PeerCall(8, PhantomData);
/// The stamps of the node's replica of a shard.
pub(crate) const STAMPS: PeerCall<StampsRequest, ReplicaStamps> = PeerCall(9, PhantomData);

/// A kind of call. The numbers are sent on the wire, so they are never reused; zero is reserved. A call may arrive
/// twice, so it must change nothing.
pub(crate) struct PeerCall<Request, Response>(u8, PhantomData<fn(Request) -> Response>);

impl<Request: CallMessage, Response: CallMessage> PeerCall<Request, Response> {
    /// The response of `peer`. Blocks.
    pub(crate) fn send(
        self,
        service: &ReplicaService,
        peer: &Peer,
        request: Request,
    ) -> io::Result<Response> {
        Response::decode(service.call(peer, self.0, request.encode())?)
    }

    /// The call, to be sent as a test of the network.
    pub(crate) fn prepare(
        self,
        service: &ReplicaService,
        peer: Peer,
        request: Request,
    ) -> TrialCall {
        service.trial_call(peer, self.0, request.encode())
    }

    /// From now on `handler` responds to other nodes. It gives `None`, an empty response, once this node stops.
    pub(crate) fn serve(
        self,
        service: &ReplicaService,
        handler: impl Fn(Request) -> Option<Response> + Send + Sync + 'static,
    ) {
        service.answer_calls(self.0, move |bytes| {
            Request::decode(bytes).ok().and_then(&handler).encode()
        });
    }
}

/// A request or a response.
pub(crate) trait CallMessage: Sized {
    fn encode(self) -> Vec<u8>;
    fn decode(bytes: Vec<u8>) -> io::Result<Self>;
}

/// A message that is sent as JSON.
pub(crate) trait JsonMessage: Serialize + DeserializeOwned {}

impl<T: JsonMessage> CallMessage for T {
    fn encode(self) -> Vec<u8> {
        serde_json::to_vec(&self).expect("numbers are always JSON")
    }

    fn decode(bytes: Vec<u8>) -> io::Result<T> {
        Ok(serde_json::from_slice(&bytes)?)
    }
}

/// Bytes that the catalog encodes.
impl CallMessage for Vec<u8> {
    fn encode(self) -> Vec<u8> {
        self
    }

    fn decode(bytes: Vec<u8>) -> io::Result<Vec<u8>> {
        Ok(bytes)
    }
}

impl CallMessage for () {
    fn encode(self) -> Vec<u8> {
        Vec::new()
    }

    fn decode(_: Vec<u8>) -> io::Result<()> {
        Ok(())
    }
}

/// `None` is sent as no bytes, and is read from any that are no `T`.
impl<T: CallMessage> CallMessage for Option<T> {
    fn encode(self) -> Vec<u8> {
        self.map(T::encode).unwrap_or_default()
    }

    fn decode(bytes: Vec<u8>) -> io::Result<Option<T>> {
        Ok(T::decode(bytes).ok())
    }
}

/// The request for a report with the largest partitions. Any other gets one without.
const WITH_LARGEST: &[u8] = b"largest";

pub(crate) struct LoadRequest {
    pub(crate) with_largest: bool,
}

impl CallMessage for LoadRequest {
    fn encode(self) -> Vec<u8> {
        if self.with_largest { WITH_LARGEST.to_vec() } else { Vec::new() }
    }

    fn decode(bytes: Vec<u8>) -> io::Result<LoadRequest> {
        Ok(LoadRequest { with_largest: bytes == WITH_LARGEST })
    }
}

/// What a node says of itself. A load is bytes written and read in a second, and a fixed number for each append.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LoadReport {
    pub(crate) load: u64,
    pub(crate) disk: Option<DiskUse>,
    /// By stream.
    pub(crate) partitions: BTreeMap<u64, PartitionReport>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct PartitionReport {
    pub(crate) load: u64,
    /// Bytes of its records; 0 if they were not asked for.
    pub(crate) bytes: u64,
    /// The shards of its earlier parts.
    pub(crate) earlier: Vec<u32>,
}

/// A node's response, in milliseconds since 1970.
#[derive(Serialize, Deserialize)]
pub(crate) struct TimeResponse {
    pub(crate) system_ms: i64,
    pub(crate) agreed_ms: Option<i64>,
}

/// The request and the response of [`DISK_DELAY`].
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct DiskReport {
    pub(crate) node: u32,
    pub(crate) delay_ms: u64,
    /// The lease that the node has given up because its disk hangs.
    pub(crate) withdrawn: Option<LeaseId>,
}

/// The response of [`LEASE_AGE`].
#[derive(Serialize, Deserialize)]
pub(crate) struct LeaseAge {
    pub(crate) age_ms: u64,
}

/// The response of [`BACKUP_ROUNDS`].
#[derive(Serialize, Deserialize)]
pub(crate) struct BackupRounds {
    pub(crate) rounds: u64,
}

/// The request of [`STAMPS`].
#[derive(Serialize, Deserialize)]
pub(crate) struct StampsRequest {
    pub(crate) shard: u32,
}

/// The response of [`STAMPS`].
#[derive(Serialize, Deserialize)]
pub(crate) struct ReplicaStamps {
    pub(crate) replica: u64,
    pub(crate) stamps: Vec<(u64, u64)>,
}

impl JsonMessage for StampsRequest {}
impl JsonMessage for ReplicaStamps {}
impl JsonMessage for BackupRounds {}
impl JsonMessage for LeaseAge {}
impl JsonMessage for LoadReport {}
impl JsonMessage for TimeResponse {}
impl JsonMessage for DiskReport {}
