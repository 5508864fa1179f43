//! Reads the body of a request, within its limit and the node's budget of memory.

use std::future::poll_fn;
use std::pin::Pin;

use axum::body::Bytes;
use axum::http::StatusCode;
use hyper::body::{Body as _, Incoming};
use tokio::time::timeout;

use crate::memory::{Held, Memory, PACE_INTERVAL, SMALL_BYTES, TooSlow};

/// Bytes of the body of a request.
pub const BODY_BYTES_MAX: usize = 1 << 20;

/// Why there is no body. The request had no effect.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unread {
    #[error("the body is over the limit of {BODY_BYTES_MAX} bytes")]
    TooLarge,
    #[error("could not read the body: {0}")]
    Broken(#[from] hyper::Error),
    #[error(transparent)]
    Slow(#[from] TooSlow),
}

impl Unread {
    pub(super) fn status(&self) -> StatusCode {
        match self {
            Unread::TooLarge | Unread::Broken(_) => StatusCode::BAD_REQUEST,
            Unread::Slow(_) => StatusCode::REQUEST_TIMEOUT,
        }
    }
}

/// The body, and the memory that a large one holds.
pub(super) async fn read(
    mut body: Incoming,
    memory: &Memory,
) -> Result<(Bytes, Option<Held>), Unread> {
    let announced = body.size_hint().exact().map(|it| usize::try_from(it).unwrap_or(usize::MAX));
    let expected = announced.unwrap_or(BODY_BYTES_MAX);
    if expected > BODY_BYTES_MAX {
        return Err(Unread::TooLarge);
    }
    let mut bytes = Vec::new();
    let mut held = None;
    loop {
        let next = poll_fn(|context| Pin::new(&mut body).poll_frame(context));
        let data = match timeout(PACE_INTERVAL, next).await {
            Ok(Some(frame)) => frame?.into_data().unwrap_or_default(),
            Ok(None) => return Ok((bytes.into(), held)),
            Err(_) => Bytes::new(),
        };
        let arrived = bytes.len() + data.len();
        if arrived > BODY_BYTES_MAX {
            return Err(Unread::TooLarge);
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
