//! The route that sends a value in pieces. Any leader can make any piece, so a download outlasts a failover.

use std::io;
use std::ops::ControlFlow;

use axum::body::{Body, Bytes};
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_TYPE};
use axum::response::{IntoResponse as _, Response};
use futures_util::TryStreamExt as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_access::Limit;
use thetis_net::http::charged;
use thetis_schema_records::{Record, Side};
use thetis_stream::{Read, Stream};

use super::decode::{self, Decoder, Viewer};
use super::leaders::{self, Binary, TopicRef};
use super::scan::{REPLY_WAIT_MAX, read_committed};
use super::streamed::{self, Next, Source};
use super::{Decoded, budget, kept};
use crate::Backend;
use crate::api::{Call, Code, Error, Request};

pub(super) const MEDIA_TYPE: &str = "application/octet-stream";

pub(super) static PIECE: Call<Position, Piece> =
    Call::new("records.piece", piece).waiting(REPLY_WAIT_MAX);

/// Bytes of a value in one call.
const PIECE_BYTES: usize = 4 << 20;

/// The memory for a piece while it arrives: in a message, in base64, and decoded.
const ARRIVING_BYTES: usize = 4 * PIECE_BYTES;

/// Which value to download.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ValueParams {
    /// The name of the topic.
    pub topic: String,
    /// The record's partition.
    pub partition: u32,
    /// The record's offset.
    pub offset: u64,
    /// Get it as JSON, decoded with its schema.
    #[serde(default)]
    pub decoded: bool,
}

/// A byte of a value.
#[derive(Serialize, Deserialize)]
pub(super) struct Position {
    topic: TopicRef,
    partition: u32,
    offset: u64,
    byte: usize,
    is_decoded: bool,
    viewer: Viewer,
    /// A random number, under which the leader may keep the value. None from a node of 0.3.0.
    download: Option<u64>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Piece {
    data: Binary,
    value_bytes: usize,
}

pub(super) fn download(request: &Request, params: ValueParams) -> Result<Response, Error> {
    let ValueParams { topic: name, partition, offset, decoded: is_decoded } = params;
    let topic = request.backend.topic(&name)?;
    let slot = budget::DOWNLOADS.take()?;
    budget::await_quota(request, Limit::Consumed)?;
    let viewer = Viewer::of(&request.caller);
    let download = Some(request.backend.catalog.environment().entropy.next_u64());
    let next = Position {
        topic: TopicRef::of(&topic),
        partition,
        offset,
        byte: 0,
        is_decoded,
        viewer,
        download,
    };
    let mut download = Download { next, value_bytes: 0, first: None };
    let first = leaders::with_retries(request, &topic, |_| download.fetch(&request.backend))?;
    download.first = Some(first);
    let file = name.replace(|it: char| !it.is_ascii_alphanumeric() && !"-._".contains(it), "_");
    // The length also lets a client notice a download that broke off.
    let headers = [
        (CONTENT_TYPE, MEDIA_TYPE.to_owned()),
        (CONTENT_LENGTH, download.value_bytes.to_string()),
        (CONTENT_DISPOSITION, format!("attachment; filename=\"{file}-{partition}-{offset}.bin\"")),
    ];
    let pieces = streamed::pieces(request, name, slot, download);
    Ok((headers, Body::from_stream(pieces.map_err(|it| io::Error::other(it.error))))
        .into_response())
}

struct Download {
    next: Position,
    value_bytes: usize,
    /// It is fetched before the response begins, while an error can still be told.
    first: Option<Bytes>,
}

impl Download {
    fn fetch(&mut self, backend: &Backend) -> Result<Bytes, Error> {
        let topic = self.next.topic.find(backend)?;
        let leader = leaders::leader(backend, &topic, self.next.partition)?;
        let mut held = budget::hold(backend, ARRIVING_BYTES)?;
        let Piece { data: Binary(data), value_bytes } = PIECE.on(backend, leader, &self.next)?;
        held.keep(data.len());
        self.next.byte += PIECE_BYTES;
        self.value_bytes = value_bytes;
        Ok(charged(data, held))
    }
}

impl Source for Download {
    fn next(&mut self, backend: &Backend) -> Result<Next, Error> {
        match self.first.take() {
            Some(first) => Ok(Next::Send(first)),
            None if self.next.byte >= self.value_bytes => Ok(Next::End),
            // The listener closes a connection on which nothing is sent for long.
            None => match self.fetch(backend) {
                Err(error) if leaders::is_retryable(&error) => Ok(Next::Wait),
                fetched => fetched.map(Next::Send),
            },
        }
    }
}

impl Position {
    /// A copy: a slice would keep the whole value.
    fn piece_of(&self, value: &[u8]) -> Piece {
        let rest = value.get(self.byte..).unwrap_or_default();
        let data = Binary(Bytes::copy_from_slice(&rest[..rest.len().min(PIECE_BYTES)]));
        Piece { data, value_bytes: value.len() }
    }

    /// Keeps a value of `bytes` if further pieces follow.
    fn keep(&self, backend: &Backend, bytes: usize, value: impl FnOnce() -> Bytes) {
        if let Some(download) = self.download.filter(|_| bytes > self.byte + PIECE_BYTES) {
            kept::keep(download, &backend.clients.account, bytes, value);
        }
    }
}

fn piece(backend: &Backend, at: Position) -> Result<Piece, Error> {
    let stream = at.topic.stream(backend, at.partition)?;
    if let Some(value) = at.download.and_then(|it| kept::get(it, at.byte + PIECE_BYTES)) {
        return Ok(at.piece_of(&value));
    }
    budget::reading(backend, &stream, at.offset, || read_piece(backend, &stream, &at))
}

fn read_piece(backend: &Backend, stream: &Stream, at: &Position) -> Result<Piece, Error> {
    let Position { partition, offset, .. } = *at;
    let none = |why: &str| {
        Error::not_found(format!("partition {partition} has no value at offset {offset}: {why}"))
    };
    let entry = match read_committed(backend, stream, offset, 1)? {
        Read::Entries(mut entries) => entries.swap_remove(0),
        Read::End(_) => return Err(none("it is not written or not committed yet")),
        Read::Trimmed(start) => {
            return Err(none(&format!("the records before {} were trimmed", start.0)));
        }
    };
    let found = decode::visit(stream, &entry, |record| match record.offset.0 == offset {
        true => ControlFlow::Break(piece_of_record(backend, at, record)),
        false => ControlFlow::Continue(()),
    });
    match found? {
        Ok(Some(piece)) => piece?.ok_or_else(|| none("the record is a tombstone")),
        Ok(None) => Err(none("the record was compacted or aborted, or a transaction ends there")),
        Err(error) => Err(Error::new(Code::Corrupt, format!("the record is malformed: {error}"))),
    }
}

fn piece_of_record(
    backend: &Backend,
    at: &Position,
    mut record: Record,
) -> Result<Option<Piece>, Error> {
    let topic = at.topic.find(backend)?;
    let rights = at.viewer.rights(backend);
    let mut decoder = Decoder::new(backend, &topic, &rights);
    decoder.schemas.split(&mut record)?;
    let Some(value) = &record.value else { return Ok(None) };
    if !at.is_decoded {
        at.keep(backend, value.len(), || Bytes::copy_from_slice(value));
        return Ok(Some(at.piece_of(value)));
    }
    let cut = |Decoded { json, .. }| {
        let piece = at.piece_of(json.as_bytes());
        at.keep(backend, json.len(), || json.into());
        piece
    };
    let why = match decoder.decode(&record, Side::Value, cut)? {
        Some(Ok(piece)) => return Ok(Some(piece)),
        Some(Err(why)) => why,
        None => "it names no schema".to_owned(),
    };
    Err(Error::invalid(format!("the value cannot be decoded: {why}; leave out `decoded`")))
}
