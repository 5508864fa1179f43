//! Nodes of 0.2.0, which had a port for each service and send no greeting. A newer node names its one port for
//! all of them, and tells the service by the first bytes. Needed only while a cluster is at level 0.

use super::Service;

/// First bytes that are enough to tell. Every service sends as many before it waits for a response.
pub(super) const FIRST_BYTES: usize = 8;

/// The metadata service's refusal of a node without TLS.
pub(super) const TLS_NEEDED: [u8; 32] = metadata_refusal(4);

/// The metadata service's refusal of a node that is too old.
pub(super) const UPGRADE_NEEDED: [u8; 32] = metadata_refusal(1);

const fn metadata_refusal(verdict: u8) -> [u8; 32] {
    let mut bytes = [0; 32];
    let (start, _) = bytes.split_at_mut(7);
    start.copy_from_slice(&[b'T', b'H', b'M', b'D', 1, 0, verdict]);
    bytes
}

/// The service whose connections begin with these bytes.
pub(super) fn service_of(first: &[u8; FIRST_BYTES]) -> Option<Service> {
    match first {
        [b'T', b'H', b'M', b'D', ..] => Some(Service::Metadata),
        b"{\"partit" => Some(Service::PulsarAdmin),
        // A little-endian length, and a command.
        [_, _, 0, 0, b'P', b'E', b'E', b'R'] | [_, _, 0, 0, b'A', b'U', b'T', b'H'] => {
            Some(Service::Text)
        }
        // The little-endian length of a short message, and its checksum.
        [1..=255, 0, 0, 0, ..] => Some(Service::Replication),
        // A big-endian length below 128 MiB, and an API below 256.
        [0..8, _, _, _, 0, ..] => Some(Service::Kafka),
        _ => None,
    }
}
