//! Which protocol a peer speaks, told by its first bytes, so that a client at the wrong port hears why.
//! Owns no socket.

use std::fmt;

/// A protocol that can be told by how it begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// A request or an answer of HTTP.
    Http,
    /// A TLS handshake or alert.
    Tls,
    /// A frame of the Kafka protocol.
    Kafka,
    /// A frame of the text protocol.
    Text,
}

/// First bytes that are enough to tell.
pub const FIRST_BYTES: usize = 5;

impl Protocol {
    /// The protocol of a peer that begins with these bytes; `None` for any other, and for too few.
    ///
    /// None of the four can be mistaken: what begins one of them would announce a frame larger than
    /// the others allow, or a request that they do not have.
    #[must_use]
    pub fn of(first: &[u8]) -> Option<Protocol> {
        match first.first_chunk::<FIRST_BYTES>()? {
            b"DELET"
            | b"OPTIO"
            | b"PATCH"
            | b"CONNE"
            | b"PRI *"
            | b"HEAD "
            | b"POST "
            | b"HTTP/"
            | [b'G', b'E', b'T', b' ', _]
            | [b'P', b'U', b'T', b' ', _] => Some(Protocol::Http),
            // A handshake is record type 22, an alert 21; the version that follows is 3.1 or later.
            [21 | 22, 3, 1..=4, ..] => Some(Protocol::Tls),
            // A big-endian length, and an API below 256 or a request number that small.
            [0, high, middle, low, 0] if [*high, *middle, *low] > [0, 0, 7] => {
                Some(Protocol::Kafka)
            }
            // A little-endian length, and a word.
            [_, _, 0, 0, b'A'..=b'Z' | b'a'..=b'z'] => Some(Protocol::Text),
            _ => None,
        }
    }

    /// Whether the listener with this name, as log lines have it, speaks it.
    pub(crate) fn is_of(self, listener: &str) -> bool {
        match self {
            Protocol::Http => ["admin", "pulsar-http", "registry"].contains(&listener),
            // Frames of Pulsar begin in the same way. Nodes of 0.2.0 send both to the port between nodes.
            Protocol::Kafka => {
                listener.starts_with("kafka") || ["pulsar", "cluster"].contains(&listener)
            }
            Protocol::Text => listener.starts_with("text") || listener == "cluster",
            Protocol::Tls => false,
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Protocol::Http => "HTTP",
            Protocol::Tls => "TLS",
            Protocol::Kafka => "the Kafka protocol",
            Protocol::Text => "the text protocol",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protocols_are_told_by_their_first_bytes() {
        for (first, protocol) in [
            (&b"GET / HTTP/1.1"[..], Some(Protocol::Http)),
            (b"HTTP/1.1 400", Some(Protocol::Http)),
            (b"DELETE /", Some(Protocol::Http)),
            (&[22, 3, 1, 2, 0, 1], Some(Protocol::Tls)),
            (&[21, 3, 3, 0, 2, 2, 70], Some(Protocol::Tls)),
            // ApiVersions, and an answer to request 1.
            (&[0, 0, 0, 18, 0, 18, 0, 3], Some(Protocol::Kafka)),
            (&[0, 0, 2, 18, 0, 0, 0, 1], Some(Protocol::Kafka)),
            (b"\x05\0\0\0HELLO", Some(Protocol::Text)),
            (b"\x22\0\0\0ERR invalid", Some(Protocol::Text)),
            (&[0, 0, 0, 0, 0], None),
            (&[0xff; 8], None),
            (b"GET", None),
            (b"", None),
        ] {
            assert_eq!(Protocol::of(first), protocol, "{first:?}");
        }
    }
}
