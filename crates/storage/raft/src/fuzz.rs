//! The decoders of the metadata service on plain bytes, for the fuzz target `between_nodes`.

use openraft::raft::{SnapshotResponse, TransferLeaderResponse, VoteResponse};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::frame::inquiry::{Caller, inquire};
use crate::frame::{self, Hello, Welcome};
use crate::message::{Appended, Broken, Failure, News, Reply, Request};
use crate::types::{Types, decode, encode};

/// Reads `bytes` as everything that a connection can begin with, and as frames.
pub async fn connection(bytes: &[u8]) {
    let _ = Hello::read(&mut { bytes }).await;
    let _ = Welcome::read(&mut { bytes }).await;
    let _ = Caller::read(&mut { bytes }).await;
    let _ = inquire(&mut tokio::io::join(bytes, tokio::io::sink())).await;
    let mut rest = bytes;
    while let Ok(Some(_)) = frame::read(&mut rest).await {}
}

/// Reads `bytes` as a request and as each kind of response.
///
/// # Panics
/// If a message is not the same after it was written and read again.
pub fn message(bytes: &[u8]) {
    again::<Request>(bytes);
    again::<News>(bytes);
    again::<Result<Reply, Failure>>(bytes);
    again::<Result<Appended, Broken>>(bytes);
    again::<Result<VoteResponse<Types>, Broken>>(bytes);
    again::<Result<SnapshotResponse<Types>, Broken>>(bytes);
    again::<Result<TransferLeaderResponse<Types>, Broken>>(bytes);
    // Keys are taken apart when they are logged.
    if let Ok(Request::Call(call)) = decode(bytes) {
        drop(format!("{call:?}"));
    }
}

fn again<T: Serialize + DeserializeOwned>(bytes: &[u8]) {
    let Ok(message) = decode::<T>(bytes) else { return };
    let written = encode(&message);
    assert_eq!(encode(&decode::<T>(&written).expect("a message just written")), written);
}
