//! The settings of the Kafka listeners and coordinators.

macro_rules! rows {
    ($($earlier:tt)*) => { settings! {
        $($earlier)*

        /// Address the Kafka listener accepts on. Port 0 lets the kernel choose; 0.0.0.0 accepts on
        /// every interface and then kafka.advertised must be set.
        kafka_listen: Address { key: "kafka.listen", flag: "kafka", default: "127.0.0.1:9092" }

        /// The number by which Kafka clients know this server (`broker.id`). In a cluster, nodes have the numbers that the
        /// cluster gave them.
        kafka_node_id: u32 {
            key: "kafka.node_id", flag: "kafka-node-id", default: "1", within: (0, i32::MAX.unsigned_abs()),
        }

        /// Address that the node advertises to Kafka clients; they must be able to reach it.
        kafka_advertised: Advertised {
            key: "kafka.advertised", flag: "kafka-advertised", default: "listen",
        }

        /// PEM file with the Kafka listener's certificate and its chain; set with
        /// kafka.tls_key_file. Empty: nothing is encrypted.
        kafka_tls_certificate_file: OptionalFile {
            key: "kafka.tls_certificate_file", flag: "kafka-tls-certificate-file", default: "",
        }

        /// PEM file with the key of that certificate.
        kafka_tls_key_file: OptionalFile {
            key: "kafka.tls_key_file", flag: "kafka-tls-key-file", default: "",
        }

        /// PEM file with authorities: clients of that listener have to show a certificate that one of them signed,
        /// and are the user that it names, such as User:CN=alice.
        kafka_tls_client_ca_file: OptionalFile {
            key: "kafka.tls_client_ca_file", flag: "kafka-tls-client-ca-file", default: "",
        }

        /// Which user the subject of such a certificate is, on all Kafka listeners (`ssl.principal.mapping.rules`), such as
        /// RULE:^CN=(.*?),.*$/$1/L,DEFAULT. A client whose subject matches no rule is refused.
        kafka_tls_principal_mapping_rules: String {
            key: "kafka.tls_principal_mapping_rules", flag: "kafka-tls-principal-mapping-rules", default: "",
        }

        /// Further addresses for Kafka clients, each with its own security, separated by spaces:
        /// NAME=SECURITY://HOST:PORT?advertised=HOST:PORT. SECURITY is PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL.
        /// The certificate is that of kafka.tls_certificate_file unless certificate=FILE&key=FILE says otherwise;
        /// client_ca=FILE asks clients for theirs.
        kafka_listeners: Listeners { key: "kafka.listeners", flag: "kafka-listeners", default: "" }

        /// Whether clients of the Kafka listener have to prove by SASL that they are a user: PLAIN,
        /// SCRAM-SHA-256 or SCRAM-SHA-512.
        kafka_authenticate: bool {
            key: "kafka.authenticate", flag: "kafka-authenticate", default: "false",
        }

        /// Time after which a Kafka client has to authenticate again (`connections.max.reauth.ms`); 0 for never.
        kafka_session_lifetime: Duration {
            key: "kafka.session_lifetime", flag: "kafka-session-lifetime", default: "0ms",
            within: (Duration::ZERO, Duration::from_secs(365 * 86_400)),
        }

        /// Longest timeout that a Kafka producer may ask for its transactions (`transaction.max.timeout.ms`). Flink asks for 1h.
        /// The transaction of a producer that has died holds up `read_committed` consumers for so long.
        kafka_transaction_timeout_max: Duration {
            key: "kafka.transaction_timeout_max", flag: "kafka-transaction-timeout-max", default: "15m",
            within: (Duration::from_millis(1), KAFKA_TIME_MAX),
        }

        /// How long an unused transactional id is remembered (`transactional.id.expiration.ms`). A producer that was idle for
        /// longer has to start again.
        kafka_transactional_id_expiration: Duration {
            key: "kafka.transactional_id_expiration", flag: "kafka-transactional-id-expiration", default: "7d",
            within: (Duration::from_secs(1), KAFKA_TIME_MAX),
        }

        /// How long a partition remembers an idle idempotent producer (`producer.id.expiration.ms`). A batch that is repeated
        /// later is stored twice, so keep it above the producers' `delivery.timeout.ms`.
        kafka_producer_id_expiration: Duration {
            key: "kafka.producer_id_expiration", flag: "kafka-producer-id-expiration", default: "1d",
            within: (Duration::from_secs(1), KAFKA_TIME_MAX),
        }

        /// Whether each compressed batch is decompressed to check the largest timestamp in its header. False saves that
        /// processor time; if a producer sets it too low, retention then deletes records early and lookups by time miss them.
        kafka_check_compressed_timestamps: bool {
            key: "kafka.check_compressed_timestamps", flag: "kafka-check-compressed-timestamps", default: "true",
        }

        /// Kafka clients whose lists of topics leave out names that Apache Kafka does not allow, such as public/shop/orders: those
        /// whose client id contains one of these words. The default matches MirrorMaker 2 and the id `kafka-configs`; `*` matches all.
        kafka_legal_names_for: String {
            key: "kafka.legal_names_for", flag: "kafka-legal-names-for", default: "kafka-configs -source-admin",
        }

        /// As how many brokers a node shows itself, at most, to an idempotent producer of librdkafka that writes to a bucket. Each
        /// takes a connection; 1 turns this off. Give all nodes the same.
        kafka_aliases_max: u32 {
            key: "kafka.aliases_max", flag: "kafka-aliases-max", default: "32", within: (1, 96),
        }

        /// Connections of each Kafka listener at a time (`max.connections`).
        kafka_connections_max: u32 {
            key: "kafka.connections_max", flag: "kafka-connections-max", default: "10000", within: (1, 1_000_000),
        }

        /// Time after which the connection of a silent Kafka client is closed (`connections.max.idle.ms`).
        kafka_connection_idle_max: Duration {
            key: "kafka.connection_idle_max", flag: "kafka-connection-idle-max", default: "10m",
            within: (Duration::from_secs(1), KAFKA_TIME_MAX),
        }

        /// Largest request of a Kafka client (`socket.request.max.bytes`).
        kafka_request_bytes_max: ByteSize {
            key: "kafka.request_bytes_max", flag: "kafka-request-bytes-max", default: "100MiB",
            within: (ByteSize::mib(1), ByteSize::mib(1024)),
        }

        /// Records in one response to a Kafka consumer, whatever it asks for (`fetch.max.bytes`). A larger batch is sent alone.
        kafka_fetch_bytes_max: ByteSize {
            key: "kafka.fetch_bytes_max", flag: "kafka-fetch-bytes-max", default: "55MiB",
            within: (ByteSize(1024), ByteSize::mib(1024)),
        }

        /// Memory for the groups, offsets and transactional ids of a node. New transactional ids are refused at half of it,
        /// new groups and offsets at three quarters, new members when it is full.
        kafka_coordinator_memory: ByteSize {
            key: "kafka.coordinator_memory", flag: "kafka-coordinator-memory", default: "512MiB",
            within: (ByteSize::mib(1), ByteSize::mib(1 << 20)),
        }

        /// Partitions of `__consumer_offsets` and `__transaction_state` when they are created
        /// (`offsets.topic.num.partitions`, `transaction.state.log.num.partitions`). Once they exist, it has no effect.
        kafka_internal_partitions: u32 {
            key: "kafka.internal_partitions", flag: "kafka-internal-partitions", default: "50", within: (1, 1_000),
        }
    } };
}

pub(super) use rows;
