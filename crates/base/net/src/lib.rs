//! The TCP listener that all protocols use: it limits the number of connections, adds TLS, and stops in order.
//! Also the runtime of a node, the HTTP layer, the port between nodes, the blocking socket of clients, and which protocol a peer speaks,
//! told by its first bytes.

mod address;
mod clients;
mod connection;
pub mod descriptors;
#[cfg(feature = "http")]
pub mod http;
mod listener;
pub mod memory;
mod newcomer;
mod outcomes;
pub mod peer;
mod presence;
mod probe;
mod protocol;
mod repoll;
pub mod runtime;
mod socket;
mod standing;
mod suspension;
pub mod tls;
mod turns;
pub mod usage;
pub mod window;

pub use address::Address;
pub use clients::{Clients, Connected};
pub use connection::Connection;
pub use listener::{Options, Serving, Source, serve, serve_clients, told_to_stop};
pub use newcomer::{LOGIN_BYTES_MAX, LOGIN_TIME_MAX, LOGINS_MAX, Newcomer};
pub use outcomes::{Outcomes, RequestKind};
pub use presence::Presence;
pub use probe::probe;
pub use protocol::{FIRST_BYTES, Protocol};
pub use socket::Socket;
pub use standing::Standing;
pub use suspension::Suspension;
pub use turns::Turns;
