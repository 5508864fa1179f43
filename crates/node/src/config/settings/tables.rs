//! The settings of Iceberg tables and their catalog.

macro_rules! rows {
    ($($earlier:tt)*) => { settings! {
        $($earlier)*

        /// Address of an Iceberg REST catalog that tables are committed to, without /v1. Empty: the built-in catalog.
        table_catalog: OptionalUrl { key: "table.catalog", flag: "table-catalog", default: "" }

        /// The warehouse in that catalog, if it has several.
        table_catalog_warehouse: String { key: "table.catalog_warehouse", flag: "table-catalog-warehouse", default: "" }

        /// The namespace of the tables in that catalog, with dots between its levels. It is created if it is missing.
        table_catalog_namespace: String { key: "table.catalog_namespace", flag: "table-catalog-namespace", default: "thetis" }

        /// File with a bearer token for that catalog. It is read for each request.
        table_catalog_token_file: OptionalFile { key: "table.catalog_token_file", flag: "table-catalog-token-file", default: "" }

        /// File with CLIENT_ID:SECRET, with which the node gets OAuth tokens for that catalog. It is read for each token.
        table_catalog_credentials_file: OptionalFile {
            key: "table.catalog_credentials_file", flag: "table-catalog-credentials-file", default: "",
        }

        /// Address that gives out those tokens. Empty: the catalog's /v1/oauth/tokens.
        table_catalog_oauth_url: OptionalUrl { key: "table.catalog_oauth_url", flag: "table-catalog-oauth-url", default: "" }

        /// The scope that those tokens are asked for.
        table_catalog_oauth_scope: String { key: "table.catalog_oauth_scope", flag: "table-catalog-oauth-scope", default: "catalog" }

        /// The service of AWS for which requests to that catalog are signed (SigV4), such as glue or s3tables. Empty: none.
        table_catalog_signing_name: String { key: "table.catalog_signing_name", flag: "table-catalog-signing-name", default: "" }

        /// The region of those signatures. Empty: the one in the host of table.catalog.
        table_catalog_signing_region: String {
            key: "table.catalog_signing_region", flag: "table-catalog-signing-region", default: "",
        }

        /// Whether the files of tables are always reached with credentials that this catalog hands out. Otherwise only if the
        /// node has none of its own.
        table_catalog_vended_credentials: bool {
            key: "table.catalog_vended_credentials", flag: "table-catalog-vended-credentials", default: "false",
        }

        /// PEM file with the authorities that signed the certificates of both addresses. Empty: those of the system.
        table_catalog_ca_file: OptionalFile { key: "table.catalog_ca_file", flag: "table-catalog-ca-file", default: "" }

        /// How long a request to that catalog may take.
        table_catalog_timeout: Duration {
            key: "table.catalog_timeout", flag: "table-catalog-timeout", default: "15s",
            within: (Duration::from_millis(100), Duration::from_secs(600)),
        }

        /// Directory or bucket for the tables of topics. If it is empty, they go to `tables` in objects.url, or else in data.dir
        /// of a node that runs alone.
        table_location: Option<TableLocation> { key: "table.location", flag: "table-location", default: "" }

        /// Approximate memory limit for the work on all tables. Files are merged up to a quarter of it.
        table_memory: ByteSize {
            key: "table.memory", flag: "table-memory", default: "256MiB",
            within: (ByteSize::mib(1), ByteSize::mib(2048)),
        }

        /// Time between two rounds of a table's upkeep: merging files, expiring snapshots, deleting orphan files.
        table_upkeep_interval: Duration {
            key: "table.upkeep_interval", flag: "table-upkeep-interval", default: "30s",
            within: (Duration::from_millis(100), Duration::from_secs(86_400)),
        }

        /// Age at which a snapshot of a table expires. No more than 100 stay in any case.
        table_snapshot_age: Duration {
            key: "table.snapshot_age", flag: "table-snapshot-age", default: "1d",
            within: (Duration::from_millis(100), Duration::from_secs(3_650 * 86_400)),
        }

        /// How long a file of a table stays once no snapshot refers to it. A query that runs longer may fail.
        table_orphan_age: Duration {
            key: "table.orphan_age", flag: "table-orphan-age", default: "1h",
            within: (Duration::from_secs(1), Duration::from_secs(3_650 * 86_400)),
        }
    } };
}

pub(super) use rows;
