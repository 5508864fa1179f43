//! The settings of the other listeners: text, Pulsar, the admin API and the schema registry.

macro_rules! rows {
    ($($earlier:tt)*) => { settings! {
        $($earlier)*

        /// Address the text listener accepts on; empty for none. Port 0 lets the kernel choose.
        text_listen: Listen { key: "text.listen", flag: "text", default: "" }

        /// File with a token that text clients must send with AUTH; if empty, any client that reaches the
        /// listener is accepted.
        text_token_file: OptionalFile {
            key: "text.token_file", flag: "text-token-file", default: "",
        }

        /// Whether text clients must log in as a user with AUTH. With text.token_file, its token
        /// is accepted too, and its holder may do everything.
        text_authenticate: bool {
            key: "text.authenticate", flag: "text-authenticate", default: "false",
        }

        /// Records after which a topic continues in a new segment, on the next node, unless REGISTER sets a number;
        /// 0 for never. It applies to topics that are registered from then on.
        text_segment_records: u32 {
            key: "text.segment_records", flag: "text-segment-records", default: "0",
            within: (0, u32::MAX),
        }

        /// PEM file with the text listener's certificate and its chain; set with
        /// text.tls_key_file. Empty: nothing is encrypted.
        text_tls_certificate_file: OptionalFile {
            key: "text.tls_certificate_file", flag: "text-tls-certificate-file", default: "",
        }

        /// PEM file with the key of that certificate.
        text_tls_key_file: OptionalFile {
            key: "text.tls_key_file", flag: "text-tls-key-file", default: "",
        }

        /// Address for Pulsar clients (`pulsar://`); empty for none. Port 0 lets the kernel choose.
        pulsar_listen: Listen { key: "pulsar.listen", flag: "pulsar", default: "" }

        /// Address for Pulsar clients that use TLS (`pulsar+ssl://`); empty for none.
        pulsar_tls_listen: Listen { key: "pulsar.tls_listen", flag: "pulsar-tls", default: "" }

        /// Address for Pulsar's tools, and for clients that look up topics over HTTP; empty for none.
        pulsar_http_listen: Listen { key: "pulsar.http_listen", flag: "pulsar-http", default: "" }

        /// The same over HTTPS.
        pulsar_https_listen: Listen { key: "pulsar.https_listen", flag: "pulsar-https", default: "" }

        /// Host that the node advertises to Pulsar clients; empty for that of their listener, or of kafka.advertised if theirs is 0.0.0.0.
        pulsar_advertised_host: String {
            key: "pulsar.advertised_host", flag: "pulsar-advertised-host", default: "",
        }

        /// The name of this cluster in Pulsar's admin API; the same on all nodes. The name `standalone` is always accepted too.
        pulsar_cluster: String { key: "pulsar.cluster", flag: "pulsar-cluster", default: "standalone" }

        /// Whether Pulsar clients have to prove that they are a user: by basic authentication, a token or a
        /// certificate.
        pulsar_authenticate: bool {
            key: "pulsar.authenticate", flag: "pulsar-authenticate", default: "false",
        }

        /// The users that are Pulsar proxies and act for others, separated by semicolons, such as User:proxy. Called proxyRoles
        /// in Apache Pulsar.
        pulsar_proxy_roles: Principals { key: "pulsar.proxy_roles", flag: "pulsar-proxy-roles", default: "" }

        /// Bytes a second that the node reads of its replicas to find damage. With 0 it checks only the names and lengths of
        /// files.
        cluster_scrub_rate: ByteSize { key: "cluster.scrub_rate", flag: "scrub-rate", default: "8MiB" }

        /// File with a secret of at least 32 bytes. Pulsar clients may show tokens that are signed with it, as
        /// `pulsar tokens create --secret-key` does.
        pulsar_token_secret_file: OptionalFile {
            key: "pulsar.token_secret_file", flag: "pulsar-token-secret-file", default: "",
        }

        /// File with a public key in DER or PEM. Pulsar clients may show tokens that are signed with its private key, as
        /// `pulsar tokens create --private-key` does.
        pulsar_token_public_key_file: OptionalFile {
            key: "pulsar.token_public_key_file", flag: "pulsar-token-public-key-file", default: "",
        }

        /// Largest size of a message or a batch, as announced to Pulsar clients.
        pulsar_message_size_max: ByteSize {
            key: "pulsar.message_size_max", flag: "pulsar-message-size-max", default: "5MiB",
            within: (ByteSize(1024), ByteSize::mib(5)),
        }

        /// PEM file with authorities. A Pulsar client that shows a certificate signed by one of them is the user
        /// of its common name, such as User:alice.
        pulsar_tls_client_ca_file: OptionalFile {
            key: "pulsar.tls_client_ca_file", flag: "pulsar-tls-client-ca-file", default: "",
        }

        /// PEM file with the certificate of the Pulsar listeners with TLS, and its chain; set with
        /// pulsar.tls_key_file.
        pulsar_tls_certificate_file: OptionalFile {
            key: "pulsar.tls_certificate_file", flag: "pulsar-tls-certificate-file", default: "",
        }

        /// PEM file with the key of that certificate.
        pulsar_tls_key_file: OptionalFile {
            key: "pulsar.tls_key_file", flag: "pulsar-tls-key-file", default: "",
        }

        /// State file for a starting node to apply, as `thetis apply` does; empty for none. Each version is applied once. Nothing is deleted.
        apply_file: OptionalFile { key: "apply.file", flag: "apply-file", default: "" }

        /// Address of the console, the HTTP API, health and metrics; empty for none. Port 0 lets the kernel choose. If neither
        /// this nor kafka.listen is set, a lone node without authentication takes 127.0.0.1:9600 if that is free.
        admin_listen: Listen { key: "admin.listen", flag: "admin", default: "" }

        /// Whether clients of that address must log in with basic authentication. The probes need no
        /// login.
        admin_authenticate: bool {
            key: "admin.authenticate", flag: "admin-authenticate", default: "false",
        }

        /// PEM file with the admin listener's certificate and its chain; set with
        /// admin.tls_key_file. Empty: nothing is encrypted.
        admin_tls_certificate_file: OptionalFile {
            key: "admin.tls_certificate_file", flag: "admin-tls-certificate-file", default: "",
        }

        /// PEM file with the key of that certificate.
        admin_tls_key_file: OptionalFile {
            key: "admin.tls_key_file", flag: "admin-tls-key-file", default: "",
        }

        /// Address of the schema registry; empty for none. If this, kafka.listen and admin.listen are not set, a lone node
        /// without authentication takes 127.0.0.1:8081 if that is free.
        registry_listen: Listen { key: "registry.listen", flag: "registry", default: "" }

        /// Whether clients of the schema registry have to log in. They also have to if any other listener authenticates.
        registry_authenticate: bool {
            key: "registry.authenticate", flag: "registry-authenticate", default: "false",
        }

        /// PEM file with the schema registry's certificate and its chain; set with
        /// registry.tls_key_file. Empty: nothing is encrypted.
        registry_tls_certificate_file: OptionalFile {
            key: "registry.tls_certificate_file", flag: "registry-tls-certificate-file", default: "",
        }

        /// PEM file with the key of that certificate.
        registry_tls_key_file: OptionalFile {
            key: "registry.tls_key_file", flag: "registry-tls-key-file", default: "",
        }

        /// Further names under which clients reach the node's HTTP listeners; other public names are
        /// then refused. Empty: they are refused only where a foreign web page could be behind them.
        http_allowed_hosts: Hosts { key: "http.allowed_hosts", flag: "http-allowed-hosts", default: "" }

        /// Web pages that may use those listeners, such as `https://app.example.com` for one that opens a WebSocket.
        http_allowed_origins: Origins { key: "http.allowed_origins", flag: "http-allowed-origins", default: "" }
    } };
}

pub(super) use rows;
