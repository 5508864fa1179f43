//! Reads the body of a request, within its limit and the node's budget of memory.

use std::future::poll_fn;
use std::pin::Pin;

use axum::body::Bytes;
use axum::http::StatusCode;
use hyper::body::{Body as _, Incoming};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::timeout;

use crate::memory::{Held, Memory, PACE_INTERVAL, SMALL_BYTES, TooSlow};

/// Bytes of the body of a request.
pub const BODY_BYTES_MAX: usize = 1 << 20;

/// Why there is no body. The request had no effect.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unread {
    #[error("the body is over the limit of {0} bytes")]
    TooLarge(usize),
    #[error("could not read the body: {0}")]
    Broken(#[from] hyper::Error),
    #[error(transparent)]
    Slow(#[from] TooSlow),
}

impl Unread {
    pub(super) fn status(&self) -> StatusCode {
        match self {
            Unread::TooLarge(_) | Unread::Broken(_) => StatusCode::BAD_REQUEST,
            Unread::Slow(_) => StatusCode::REQUEST_TIMEOUT,
        }
    }
}

/// The process handles one body beyond [`BODY_BYTES_MAX`] at a time, because its parsed form is many times as large.
static OVERSIZED: Mutex<()> = Mutex::const_new(());

/// What a body holds until its request has ended.
pub(super) type Holding = (Option<Held>, Option<MutexGuard<'static, ()>>);

/// Reads a body. It may have more than [`BODY_BYTES_MAX`] only if it announces its length.
pub(super) async fn read(
    mut body: Incoming,
    bytes_max: usize,
    memory: &Memory,
) -> Result<(Bytes, Holding), Unread> {
    let announced = body.size_hint().exact().map(|it| usize::try_from(it).unwrap_or(usize::MAX));
    let expected = announced.unwrap_or(BODY_BYTES_MAX);
    if expected > bytes_max {
        return Err(Unread::TooLarge(bytes_max));
    }
    let turn = if expected > BODY_BYTES_MAX { Some(OVERSIZED.lock().await) } else { None };
    let mut bytes = Vec::new();
    let mut held = None;
    loop {
        let next = poll_fn(|context| Pin::new(&mut body).poll_frame(context));
        let data = match timeout(PACE_INTERVAL, next).await {
            Ok(Some(frame)) => frame?.into_data().unwrap_or_default(),
            Ok(None) => return Ok((bytes.into(), (held, turn))),
            Err(_) => Bytes::new(),
        };
        let arrived = bytes.len() + data.len();
        if arrived > expected {
            return Err(Unread::TooLarge(expected));
        }
        // An announcement alone takes no memory.
        if arrived > SMALL_BYTES && held.is_none() {
            held = Some(memory.request(expected).await);
            bytes.reserve_exact(expected - bytes.len());
        }
        bytes.extend_from_slice(&data);
        if let Some(held) = &mut held {
            held.check_pace(arrived)?;
        }
    }
}
