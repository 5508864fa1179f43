//! The producer endpoint: a message in each request, and a response to each. `publisher` does the rest.

use tokio::time::timeout;

use super::endpoint::Endpoint;
use super::json::{self, Publish};
use super::publisher::Publisher;
use super::socket::{Ending, ErrorCode, Socket};
use crate::error::Refused;

/// A publisher whose messages are tagged with their context.
pub(super) type Producer = Publisher<Option<String>>;

impl Producer {
    fn respond(&mut self, socket: &mut Socket) {
        for (context, outcome) in self.outcomes.drain(..) {
            socket
                .respond(json::receipt(context, outcome.map_err(|why| (ErrorCode::Unknown, why))));
        }
    }
}

impl Endpoint for Producer {
    fn is_open(&self) -> bool {
        Publisher::is_open(self)
    }

    fn has_room(&self) -> bool {
        Publisher::has_room(self)
    }

    fn take(&mut self, request: &str, socket: &mut Socket) -> Result<(), Ending> {
        let (context, message) = match serde_json::from_str::<Publish>(request) {
            Ok(publish) => publish.into_message(self.client.now_ms()),
            Err(error) => (None, Err((ErrorCode::Json, error.to_string()))),
        };
        match message {
            Ok(message) => {
                let bytes = context.as_ref().map_or(0, String::len);
                self.publish(message, context, bytes);
            }
            Err(failure) => socket.respond(json::receipt(context, Err(failure))),
        }
        Ok(())
    }

    fn give(&mut self, socket: &mut Socket) -> Result<(), Ending> {
        self.respond(socket);
        Ok(())
    }

    async fn work(&mut self) -> Result<(), Refused> {
        Publisher::work(self).await
    }

    async fn close(&mut self, socket: &mut Socket, ending: Ending) -> Ending {
        // What fails here is reported with each message.
        let _ = timeout(ending.wait_max, Publisher::close(self)).await;
        self.give_up(&format!("{}; the message may be stored", ending.reason()));
        self.respond(socket);
        ending
    }
}
