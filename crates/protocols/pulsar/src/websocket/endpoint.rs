//! What a socket is opened for.

use super::socket::{Ending, Socket};
use crate::error::Refused;

/// A producer, consumer or reader.
pub(super) trait Endpoint: Send + 'static {
    /// Whether it has been accepted by all partitions.
    fn is_open(&self) -> bool;

    /// Whether it has room for another request.
    fn has_room(&self) -> bool;

    /// Handles a request of the client.
    fn take(&mut self, request: &str, socket: &mut Socket) -> Result<(), Ending>;

    /// Sends what is ready for the client.
    fn give(&mut self, socket: &mut Socket) -> Result<(), Ending>;

    /// Waits for one event of its partitions or timers, and handles it. Cancel safe.
    fn work(&mut self) -> impl Future<Output = Result<(), Refused>> + Send;

    /// Completes what the client has asked for, and leaves the partitions. Returns how the socket ends.
    fn close(&mut self, socket: &mut Socket, ending: Ending)
    -> impl Future<Output = Ending> + Send;
}

/// Waits until a time; without one, for ever.
pub(super) async fn until(due: Option<tokio::time::Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due).await,
        None => std::future::pending().await,
    }
}
