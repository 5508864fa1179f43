//! Faults that the simulation is known to find, each with the invariant it breaks. Where one strikes is at the
//! call of `planted` that names it: in the devices and engines here, a few in the core itself.

/// An invariant of ARCHITECTURE.md, and a fault that breaks it.
pub const FAULTS: [(&str, &str); 25] = [
    ("ACK-DURABLE", "disk: a flush is answered and not done"),
    ("ACK-DURABLE", "disk: a failed flush is answered as done"),
    ("ACK-DURABLE", "disk: the directory is not flushed"),
    ("ACK-DURABLE", "engine: nobody waits for a flush"),
    ("ACK-DURABLE", "engine: recovery misses a log"),
    ("ACK-DURABLE", "metadata: a write is answered and not done"),
    ("ACK-IS-NOT-TRIM", "engine: an append trims what was before it"),
    ("BOUNDED", "bytes in flight have no limit"),
    ("CERTAIN", "engine: a failed flush is told as done"),
    ("CERTAIN", "engine: an append is taken and refused"),
    ("CERTAIN", "metadata: a lost answer is told as a refusal"),
    ("COLLECT-SAFE", "engine: a trim discards the log"),
    ("COLLECT-SAFE", "engine: a trim takes more than it was told"),
    ("COLLECT-SAFE", "objects: a delete takes the next one, too"),
    ("DENSE", "engine: a read gives an entry twice"),
    ("DENSE", "engine: a read leaves out an entry"),
    ("FENCE", "a replaced session appends"),
    ("OBJECT-FIRST", "objects: a create is answered and not done"),
    ("ONE-AUTHORITY", "disk: two may hold the lock"),
    ("ONE-HEAD", "engine: a read gives what is not committed"),
    ("ONE-HEAD", "metadata: conditions are not looked at"),
    ("PUBLISH", "metadata: an index record is not written"),
    ("REFUSE-DURABLE", "a refusal does not wait"),
    ("SAME-VIEW", "engine: a read ends in silence"),
    ("SAME-VIEW", "engine: a read gives another's bytes"),
];

/// Faults of Kafka's transactions and compaction, in `crates/protocols/kafka`, `crates/shared/isolation` and `crates/shared/compaction`.
pub const KAFKA_FAULTS: [&str; 8] = [
    "compaction: aborted records replace others",
    "compaction: open transactions take part",
    "compaction: producers are not saved first",
    "compaction: the markers of aborts go",
    "transactions: a failed snapshot counts as saved",
    "transactions: batches are not verified",
    "transactions: a start takes markers for written",
    "transactions: open ones are read",
];

/// Faults of Pulsar's server, in `crates/protocols/pulsar`, `crates/shared/cursor` and `crates/shared/isolation`.
pub const PULSAR_FAULTS: [&str; 10] = [
    "deduplication: only the snapshot is read",
    "subscriptions: ack sets are ignored",
    "subscriptions: a cumulative acknowledgement is single",
    "subscriptions: a seek is not written",
    "cursors: the log is trimmed before it is rewritten",
    "delays: they are ignored",
    "delays: a message that waits counts as acknowledged",
    "pulsar transactions: an abort is forgotten",
    "pulsar transactions: open ones are passed",
    "pulsar transactions: acknowledgements are not saved",
];
