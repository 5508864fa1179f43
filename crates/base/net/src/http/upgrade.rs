//! Hands a connection over to another protocol after a response with status 101. It stays a session of its listener: it
//! counts against the limits on connections, and an orderly stop waits for it.

use std::pin::Pin;
use std::sync::Arc;

use axum::body::Bytes;
use axum::response::Response;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::deadline::Watched;
use crate::Connection;

/// A connection that has left HTTP. No timeout of HTTP applies to it.
pub struct Upgraded {
    /// The connection.
    pub connection: Connection,
    /// What the client has sent behind its request already.
    pub received: Bytes,
    /// Becomes true when the listener stops.
    pub stop: watch::Receiver<bool>,
}

type Session = Box<dyn FnOnce(Upgraded) -> Pin<Box<dyn Future<Output = ()> + Send>> + Send>;

/// The extension of a response that says how the connection goes on. Extensions have to be `Clone`.
#[derive(Clone)]
struct Successor(Arc<Mutex<Option<Session>>>);

/// Has `session` take the connection over once `response`, whose status is 101, is sent.
pub fn upgrade<F>(response: &mut Response, session: impl FnOnce(Upgraded) -> F + Send + 'static)
where
    F: Future<Output = ()> + Send + 'static,
{
    let session: Session = Box::new(|upgraded| Box::pin(session(upgraded)));
    response.extensions_mut().insert(Successor(Arc::new(Mutex::new(Some(session)))));
}

/// The upgrade of one connection, once a handler has agreed to it.
#[derive(Default)]
pub(super) struct Agreed(Mutex<Option<(OnUpgrade, Session)>>);

impl Agreed {
    pub(super) fn note(&self, asked: OnUpgrade, response: &mut Response) {
        let successor = response.extensions_mut().remove::<Successor>();
        if let Some(session) = successor.and_then(|it| it.0.lock().take()) {
            *self.0.lock() = Some((asked, session));
        }
    }

    /// Runs the session, if there is one. HTTP must have ended on the connection.
    pub(super) async fn run(&self, stop: watch::Receiver<bool>) -> Result<(), hyper::Error> {
        let Some((asked, session)) = self.0.lock().take() else { return Ok(()) };
        let parts = asked.await?.downcast::<TokioIo<Watched>>();
        let parts = parts.expect("every connection is served with this type");
        let connection = parts.io.into_inner().connection;
        session(Upgraded { connection, received: parts.read_buf, stop }).await;
        Ok(())
    }
}
