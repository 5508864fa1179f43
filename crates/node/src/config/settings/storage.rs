//! The settings of memory, the journal, BookKeeper, and the object store with its prices.

macro_rules! rows {
    ($($earlier:tt)*) => { settings! {
        $($earlier)*

        /// Memory of the node; `auto` is the limit of its cgroup, or else the machine's memory. Three eighths of it are for what
        /// clients make the node keep, such as topics, groups, subscriptions and connections.
        node_memory: NodeMemory { key: "node.memory", flag: "node-memory", default: "auto" }

        /// Memory for large requests of clients and for responses to them. Clients that take theirs slowly get
        /// smaller ones. If it is not set, it is at most an eighth of node.memory.
        clients_memory: ByteSize {
            key: "clients.memory", flag: "clients-memory", default: "512MiB",
            within: (ByteSize::mib(16), ByteSize::mib(1 << 20)),
        }

        /// Size of one journal file. Larger files cost fewer switches and are reclaimed later.
        journal_file_bytes: ByteSize {
            key: "journal.file_bytes", flag: "journal-file-bytes", default: "64MiB",
            within: (ByteSize::mib(1), ByteSize::mib(16 * 1024)),
        }

        /// Longest time a record at level os waits until it is flushed to the device. Shorter loses
        /// less to a power cut and flushes more often.
        journal_os_flush_interval: Duration {
            key: "journal.os_flush_interval", flag: "journal-os-flush-interval", default: "10ms",
            within: (Duration::from_millis(1), Duration::from_secs(3_600)),
        }

        /// Read old records through io_uring where the kernel allows it. The node reports its choice at startup.
        journal_io_uring: bool { key: "journal.io_uring", flag: "journal-io-uring", default: "true" }

        /// Age at which small records in a full journal file are written again, partition by partition, so that reading old
        /// records takes few requests. Records that are deleted sooner are written only once. With 0, as soon as the file is full.
        journal_regroup_after: Duration {
            key: "journal.regroup_after", flag: "journal-regroup-after", default: "1h",
            within: (Duration::ZERO, Duration::from_secs(3_650 * 86_400)),
        }

        /// Bytes a second that regrouping reads and writes together; at least 1MiB. The leader of a shard divides it among the replicas.
        journal_regroup_rate: ByteSize {
            key: "journal.regroup_rate", flag: "journal-regroup-rate", default: "32MiB",
            within: (ByteSize::mib(1), ByteSize::mib(1 << 20)),
        }

        /// Apache BookKeeper for topics whose profile begins with BOOKKEEPER_: the metadataServiceUri of its
        /// bookies, such as zk://HOST:PORT/ledgers, optionally with ?ensemble=3&write_quorum=3&ack_quorum=2.
        /// Empty for none. Records stored there cannot be read without this setting.
        bookkeeper_url: Option<BookKeeperUrl> { key: "bookkeeper.url", flag: "bookkeeper", default: "" }

        /// Object store for topics whose profile needs one: s3://BUCKET/PREFIX, optionally with
        /// ?endpoint=URL&region=NAME, or gs://BUCKET/PREFIX, or az://CONTAINER/PREFIX?account=NAME, or
        /// file:///DIRECTORY. Empty for none. Credentials come from the
        /// usual variables, such as AWS_ACCESS_KEY_ID. Records stored there cannot be read without this setting.
        objects_url: OptionalUrl { key: "objects.url", flag: "objects", default: "" }

        /// How long the first record of an object waits for others. Shorter acknowledges records of the
        /// OBJECT_WAL profiles sooner and makes more requests. With 250ms or less, rare and blocked producers do not wait.
        objects_linger: Duration {
            key: "objects.linger", flag: "objects-linger", default: "250ms",
            within: (Duration::ZERO, Duration::from_secs(60)),
        }

        /// How long it waits at most, while the object has less than a quarter of objects.bytes and records keep arriving. This
        /// saves requests at low rates. If only objects.linger is set, this has the same value.
        objects_linger_max: Duration {
            key: "objects.linger_max", flag: "objects-linger-max", default: "750ms",
            within: (Duration::ZERO, Duration::from_secs(60)),
        }

        /// Bytes after which an object waits for no more records.
        objects_bytes: ByteSize {
            key: "objects.bytes", flag: "objects-bytes", default: "4MiB",
            within: (ByteSize(1024), ByteSize::mib(256)),
        }

        /// Bytes up to which objects grow under load: objects.bytes doubles with every four objects of a
        /// shard that are not committed yet. At or below objects.bytes, they do not grow.
        objects_bytes_max: ByteSize {
            key: "objects.bytes_max", flag: "objects-bytes-max", default: "16MiB",
            within: (ByteSize(1024), ByteSize::mib(256)),
        }

        /// Objects that a shard uploads at once. It begins with four, and adds more when the load needs them.
        objects_uploads_max: u32 {
            key: "objects.uploads_max", flag: "objects-uploads-max", default: "16", within: (1, 128),
        }

        /// Bytes that a WAL_ASYNC_OBJECT or WAL_SYNC_OBJECT stream may be ahead of its copy in the object
        /// store; beyond that, it accepts no appends until the copy has caught up.
        objects_lag_max: ByteSize {
            key: "objects.lag_max", flag: "objects-lag-max", default: "4GiB",
            within: (ByteSize::mib(1), ByteSize::mib(1 << 24)),
        }

        /// Time within which deleted and expired records leave the bucket, even if other records share their
        /// objects. Shorter copies those other records more often. At least eight times maintenance.interval.
        objects_erase_within: Duration {
            key: "objects.erase_within", flag: "objects-erase-within", default: "7d",
            within: (Duration::from_secs(10), Duration::from_secs(3650 * 24 * 60 * 60)),
        }

        /// Memory for parts of objects that were read, for later reads. In a cluster, for each shard that the node leads.
        objects_cache: ByteSize {
            key: "objects.cache", flag: "objects-cache", default: "64MiB",
            within: (ByteSize(0), ByteSize::mib(1 << 20)),
        }

        /// Disk for the same, in the data directory. It may be deleted at any time while the node is
        /// stopped.
        objects_disk_cache: ByteSize {
            key: "objects.disk_cache", flag: "objects-disk-cache", default: "0B",
            within: (ByteSize(0), ByteSize::mib(1 << 24)),
        }

        /// Price of 1000 requests that create an object, for `thetis cost`. The defaults of all prices are
        /// those of Amazon S3 Standard in us-east-1, in US dollars; write yours, in any currency.
        price_create: Price { key: "price.create", flag: "price-create", default: "0.005" }

        /// Price of 1000 requests that read an object or ask for its size.
        price_read: Price { key: "price.read", flag: "price-read", default: "0.0004" }

        /// Price of 1000 requests that list objects.
        price_list: Price { key: "price.list", flag: "price-list", default: "0.005" }

        /// Price of 1000 requests that delete an object.
        price_delete: Price { key: "price.delete", flag: "price-delete", default: "0" }

        /// Price of storing 1 GiB for a month.
        price_stored: Price { key: "price.stored", flag: "price-stored", default: "0.023" }

        /// Price of reading 1 GiB. Nothing within a region, much across the internet.
        price_transferred: Price {
            key: "price.transferred", flag: "price-transferred", default: "0",
        }
    } };
}

pub(super) use rows;
