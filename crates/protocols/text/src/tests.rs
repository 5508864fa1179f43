//! Tests of the server through its socket.

mod client;
mod cluster;
mod rights;
mod session;
mod window;
