//! The engines on answers that are given as bytes, for the fuzzer. Nothing here reaches the network.
//!
//! The bytes are parts, each with a kind and a length of one byte. An answer begins with a part of headers and ends
//! with one of trailers. Both have the status code, a colon and the message.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use hyper::header::HeaderValue;
use hyper::{HeaderMap, Request, Response};
use parking_lot::Mutex;
use thetis_meta::{Guard, Key, LeaseId, Version, Write};

use crate::etcd::Etcd;
use crate::http2::{AnyError, Connection, Dialer, RequestBody, ResponseBody};
use crate::keys::Keys;
use crate::oxia::{AllShards, Oxia};
use crate::plain::Plain;
use crate::{Engine, StoreId, StoreUrl};

/// The kind of a part of a body. All others are headers or trailers.
const DATA: u8 = 0;

/// Makes one call, chosen by `call`, of an engine whose server sends `parts`. Returns whether it succeeded. The id of
/// the store is 1 and its prefix `/thetis/`.
///
/// # Panics
/// If no runtime can be made.
#[must_use]
pub fn replay(is_oxia: bool, call: u8, parts: &[u8]) -> bool {
    let url: StoreUrl = "etcd://store:1?timeout=600s".parse().expect("it is an address");
    let dialer = Arc::new(Recording(Arc::new(Mutex::new(Bytes::copy_from_slice(parts)))));
    let keys = Keys { prefix: url.prefix.clone() };
    let (engine, plain): (Arc<dyn Engine>, Arc<dyn Plain>) = match is_oxia {
        true => (
            Arc::new(Oxia::new(&url, keys, dialer.clone())),
            Arc::new(AllShards::new(&url, dialer)),
        ),
        false => {
            let etcd = Arc::new(Etcd::new(&url, keys, dialer));
            (etcd.clone(), etcd)
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("it needs no thread").block_on(make(call, engine, &*plain))
}

async fn make(call: u8, engine: Arc<dyn Engine>, plain: &dyn Plain) -> bool {
    let (id, span) = (StoreId(1), "/thetis/ ".to_owned().."/thetis/&".to_owned());
    let writes = [Write::put(Key::of("a"), "value"), Write::delete(Key::of("b"))];
    let guard = Some(Guard { key: Key::of("guard"), version: Version(1) });
    let guarded = writes.clone().map(|write| Write { guard: guard.clone(), ..write });
    match call % 12 {
        0 => engine.get(id, &Key::of("a")).await.is_ok(),
        1 => engine.scan(id, span, 2).await.is_ok(),
        2 => engine.write(id, &writes).await.is_ok(),
        3 => engine.write(id, &guarded).await.is_ok(),
        4 => match engine.follow(id, span).await {
            Ok(mut changes) => changes.next().await.is_ok(),
            Err(_) => false,
        },
        5 => engine.mark(id).await.is_ok_and(|marker| StoreId::of_marker(&marker).is_some()),
        6 => engine.grant(Duration::from_secs(5)).await.is_ok(),
        7 => engine.renew(LeaseId(1)).await.is_ok(),
        8 => engine.revoke(LeaseId(1)).await.is_ok(),
        9 => plain.get("/a".into()).await.is_ok(),
        10 => plain.below("/a".into()).await.is_ok(),
        _ => plain.put("/a".into(), Bytes::new(), None).await.is_ok(),
    }
}

/// The parts that are left. All connections take from them.
#[derive(Clone)]
struct Recording(Arc<Mutex<Bytes>>);

impl Recording {
    fn next_part(&self) -> Option<Frame<Bytes>> {
        let mut rest = self.0.lock();
        let &[kind, length] = rest.first_chunk()?;
        let length = rest.len().min(2 + usize::from(length));
        let part = rest.split_to(length).slice(2..);
        if kind == DATA {
            return Some(Frame::data(part));
        }
        let fields = ["grpc-status", "grpc-message"].into_iter();
        let mut headers = HeaderMap::new();
        for (name, value) in fields.zip(part.splitn(2, |byte| *byte == b':')) {
            if let Ok(value) = HeaderValue::from_bytes(value) {
                headers.insert(name, value);
            }
        }
        Some(Frame::trailers(headers))
    }
}

#[async_trait]
impl Dialer for Recording {
    fn scheme(&self) -> &'static str {
        "http"
    }

    async fn connect(&self, _: &str) -> Result<Arc<dyn Connection>, AnyError> {
        Ok(Arc::new(self.clone()))
    }
}

#[async_trait]
impl Connection for Recording {
    fn is_closed(&self) -> bool {
        false
    }

    async fn send(&self, _: Request<RequestBody>) -> hyper::Result<Response<ResponseBody>> {
        let headers = self.next_part().and_then(|part| part.into_trailers().ok());
        let mut frames = Vec::new();
        while frames.last().is_none_or(Frame::is_data)
            && let Some(frame) = self.next_part()
        {
            frames.push(frame);
        }
        let body = StreamBody::new(stream::iter(frames.into_iter().map(Ok)));
        let mut response = Response::new(body.boxed());
        *response.headers_mut() = headers.unwrap_or_default();
        Ok(response)
    }
}
