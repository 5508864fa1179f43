//! The loads of `bench steady`, and the CPU time that each may take.

use super::Protocol;

/// Records of 1 KiB for one topic.
pub(super) struct Load {
    pub(super) name: &'static str,
    pub(super) partitions: u64,
    pub(super) records_per_s: u64,
    /// The most that a producer puts into a batch.
    pub(super) batch_bytes: u64,
    /// Each record has a key of its own, which spreads the records of a moment over all partitions.
    pub(super) is_keyed: bool,
    /// Each has a connection of its own. If there are several, each writes to one partition.
    pub(super) producers: u64,
    /// Each gets all records.
    pub(super) consumers: u64,
    /// Whether the clients use TLS. Only with [`PRODUCTION`] do the nodes use it between them.
    pub(super) is_encrypted: bool,
    /// Whether the clients log in. Only Kafka's can.
    pub(super) is_authenticated: bool,
    /// By the producers: `none`, `lz4` or `zstd`.
    pub(super) compression: &'static str,
    /// Whether a further consumer reads from the start: alone, and then beside the load.
    pub(super) is_read_again: bool,
    /// Whether nothing is sent once all consumers are there. It is measured on one node only.
    pub(super) is_idle: bool,
    /// The most that one node may take, as a multiple of the minimal server: through Kafka, and through Pulsar.
    pub(super) minimal_times_max: [Option<f64>; 2],
}

impl Load {
    pub(super) fn topic(&self) -> String {
        self.name.replace(' ', "-")
    }

    /// Whether the minimal server can carry it.
    pub(super) fn is_plain(&self) -> bool {
        !self.is_encrypted && self.compression == "none" && !self.is_idle
    }

    /// The bound on CPU time, as a multiple of the minimal server's.
    pub(super) fn minimal_times_max(&self, protocol: Protocol) -> Option<f64> {
        self.minimal_times_max[protocol as usize]
    }

    /// The bound on CPU time, as a share of the rival's.
    pub(super) fn rival_share_max(&self, protocol: Protocol, nodes: usize) -> Option<f64> {
        match protocol {
            Protocol::Kafka if nodes == 1 && self.is_keyed && self.is_plain() => Some(0.2),
            Protocol::Kafka => (nodes > 1 || !self.is_plain()).then_some(0.25),
            Protocol::Pulsar => (nodes > 1).then_some(0.5),
        }
    }
}

const KEYED: Load = Load {
    name: "100 partitions",
    partitions: 100,
    records_per_s: 5_000,
    batch_bytes: 16 << 10,
    is_keyed: true,
    producers: 1,
    consumers: 1,
    is_encrypted: false,
    is_authenticated: false,
    compression: "none",
    is_read_again: false,
    is_idle: false,
    minimal_times_max: [None; 2],
};

const LARGE: Load = Load {
    name: "large batches",
    partitions: 16,
    records_per_s: 20_000,
    batch_bytes: 128 << 10,
    is_keyed: false,
    consumers: 3,
    ..KEYED
};

/// The load of `--production`.
pub(super) const PRODUCTION: Load = Load {
    name: "100 partitions in production",
    is_encrypted: true,
    is_authenticated: true,
    ..KEYED
};

/// The heaviest come last: a server may take long to recover from them.
pub(super) const LOADS: [Load; 8] = [
    Load { is_read_again: true, minimal_times_max: [Some(1.85), Some(2.5)], ..KEYED },
    Load { is_read_again: true, minimal_times_max: [Some(1.2), Some(1.5)], ..LARGE },
    Load { name: "100 partitions with TLS", is_encrypted: true, ..KEYED },
    Load { name: "100 partitions with lz4", compression: "lz4", ..KEYED },
    Load { name: "large batches with zstd", compression: "zstd", ..LARGE },
    Load {
        name: "1000 connections",
        partitions: 16,
        is_keyed: false,
        producers: 1_000,
        minimal_times_max: [Some(1.7), None],
        ..KEYED
    },
    Load { name: "1000 partitions", partitions: 1_000, ..KEYED },
    Load {
        name: "1000 idle consumers",
        partitions: 1,
        records_per_s: 1,
        consumers: 1_000,
        is_idle: true,
        ..KEYED
    },
];
