//! The direction of dependencies between our crates: the table of the design, as data.

use serde_json::Value;

/// Each crate and the crates of ours that it may depend on. Dependencies of tests are free: a test
/// may look at a crate from anywhere. A crate may have several rows.
const TABLE: &[(&str, &[&str])] = &[
    ("thetis-types", &[]),
    ("thetis-input", &[]),
    ("thetis-os", &[]),
    ("thetis-net", &["thetis-types", "thetis-input"]),
    ("thetis-journal", &["thetis-types", "thetis-os"]),
    ("thetis-replication", &["thetis-types", "thetis-journal", "thetis-net"]),
    ("thetis-object", &["thetis-types", "thetis-input", "thetis-os"]),
    ("thetis-meta", &["thetis-types", "thetis-os"]),
    ("thetis-access", &["thetis-types", "thetis-input", "thetis-meta"]),
    ("thetis-wal", &["thetis-types", "thetis-journal", "thetis-object", "thetis-meta"]),
    ("thetis-wal", &["thetis-os"]),
    ("thetis-stream", &["thetis-types", "thetis-object", "thetis-meta", "thetis-wal"]),
    ("thetis-catalog", &["thetis-types", "thetis-object", "thetis-meta", "thetis-stream"]),
    ("thetis-cursor", &["thetis-types", "thetis-meta", "thetis-stream"]),
    // Its own crate for the sake of the Raft library.
    ("thetis-raft", &["thetis-types", "thetis-meta", "thetis-net"]),
    // Its own crate, so that the library needs neither HTTP/2 nor a runtime.
    ("thetis-meta-external", &["thetis-types", "thetis-input", "thetis-meta", "thetis-net"]),
    (
        "thetis-bookkeeper",
        &["thetis-types", "thetis-net", "thetis-journal", "thetis-meta", "thetis-wal"],
    ),
    ("thetis-bookkeeper", &["thetis-input", "thetis-meta-external"]),
    ("thetis-records", &["thetis-types", "thetis-os"]),
    ("thetis-isolation", &["thetis-types", "thetis-meta", "thetis-stream", "thetis-records"]),
    ("thetis-compaction", &["thetis-types", "thetis-meta", "thetis-stream", "thetis-catalog"]),
    ("thetis-compaction", &["thetis-records", "thetis-isolation"]),
    ("thetis-pattern", &["thetis-net"]),
    ("thetis-readahead", &["thetis-types", "thetis-stream", "thetis-net"]),
    ("thetis-report", &["thetis-types", "thetis-stream", "thetis-access"]),
    ("thetis-schema-formats", &[]),
    ("thetis-schema", &["thetis-types", "thetis-meta", "thetis-schema-formats"]),
    ("thetis-schema", &["thetis-catalog"]),
    ("thetis-schema-records", &["thetis-types", "thetis-stream", "thetis-catalog"]),
    ("thetis-schema-records", &["thetis-records", "thetis-schema", "thetis-schema-formats"]),
    ("thetis-registry", &["thetis-types", "thetis-input", "thetis-access", "thetis-net"]),
    ("thetis-registry", &["thetis-schema", "thetis-schema-formats"]),
    ("thetis-iceberg", &["thetis-types", "thetis-meta", "thetis-object"]),
    ("thetis-iceberg", &["thetis-input", "thetis-schema-formats"]),
    ("thetis-admin", &["thetis-iceberg"]),
    ("thetis-columns", &["thetis-iceberg", "thetis-schema-formats"]),
    ("thetis-table", &["thetis-types", "thetis-meta", "thetis-object", "thetis-compaction"]),
    ("thetis-table", &["thetis-stream", "thetis-catalog", "thetis-records"]),
    ("thetis-table", &["thetis-isolation", "thetis-report", "thetis-schema-formats"]),
    ("thetis-table", &["thetis-schema-records", "thetis-iceberg", "thetis-columns"]),
    ("thetis-kafka", PROTOCOL),
    ("thetis-kafka", &["thetis-pattern", "thetis-readahead"]),
    ("thetis-link", PROTOCOL),
    ("thetis-link", &["thetis-input", "thetis-kafka"]),
    // Only for the signatures of AWS, and what HTTP clients share.
    ("thetis-link", &["thetis-object"]),
    ("thetis-pulsar", PROTOCOL),
    ("thetis-pulsar", &["thetis-pattern", "thetis-readahead"]),
    ("thetis-text", PROTOCOL),
    ("thetis-cluster", CORE),
    ("thetis-cluster", &["thetis-replication"]),
    ("thetis-admin", PROTOCOL),
    ("thetis-admin", &["thetis-isolation", "thetis-pattern", "thetis-records"]),
    ("thetis-admin", &["thetis-cluster", "thetis-wal"]),
    ("thetis", CORE),
    ("thetis", &["thetis-isolation"]),
    ("thetis-node", ANY),
    ("thetis-node", &["thetis-os"]),
    ("thetis-stdio", &["thetis-types", "thetis-input", "thetis-kafka", "thetis-link"]),
    ("thetis-cli", ANY),
    ("thetis-cli", &["thetis-node", "thetis-stdio"]),
    ("thetis-sim", ANY),
    // From outside only.
    ("thetis-e2e", &[]),
    ("thetis-bench", ANY),
    // It measures with the S3 server that the tests start, and slows and counts as they do.
    ("thetis-bench", &["thetis-e2e"]),
    ("thetis-fuzz", ANY),
    ("thetis-fuzz", &["thetis-node"]),
    ("xtask", &[]),
];

/// A protocol server knows one protocol and nothing of storage. It keeps small records of its own, such as
/// the next producer id, in metadata.
const PROTOCOL: &[&str] = &[
    "thetis-types",
    "thetis-meta",
    "thetis-stream",
    "thetis-catalog",
    "thetis-cursor",
    "thetis-records",
    "thetis-schema",
    "thetis-schema-formats",
    "thetis-schema-records",
    "thetis-isolation",
    "thetis-compaction",
    "thetis-net",
    "thetis-access",
    "thetis-report",
];
/// What puts the core together.
const CORE: &[&str] = &[
    "thetis-types",
    "thetis-os",
    "thetis-journal",
    "thetis-replication",
    "thetis-object",
    "thetis-meta",
    "thetis-wal",
    "thetis-stream",
    "thetis-catalog",
    "thetis-cursor",
];
/// Everything that may be depended on.
const ANY: &[&str] = &[
    "thetis-types",
    "thetis-input",
    "thetis-journal",
    "thetis-replication",
    "thetis-object",
    "thetis-meta",
    "thetis-wal",
    "thetis-stream",
    "thetis-catalog",
    "thetis-cursor",
    "thetis-records",
    "thetis-schema",
    "thetis-schema-formats",
    "thetis-schema-records",
    "thetis-isolation",
    "thetis-compaction",
    "thetis-net",
    "thetis-access",
    "thetis-report",
    "thetis-pattern",
    "thetis-raft",
    "thetis-meta-external",
    "thetis-kafka",
    "thetis-link",
    "thetis-pulsar",
    "thetis-text",
    "thetis-admin",
    "thetis-cluster",
    "thetis-bookkeeper",
    "thetis-registry",
    "thetis-iceberg",
    "thetis-columns",
    "thetis-table",
    "thetis",
];

/// Edges that the table does not have, and crates that it does not know.
pub(crate) fn check(metadata: &Value) -> Vec<String> {
    let mut findings = Vec::new();
    let packages = metadata["packages"].as_array().map(Vec::as_slice).unwrap_or_default();
    // Only packages of the workspace have no source.
    for package in packages.iter().filter(|package| package["source"].is_null()) {
        let name = package["name"].as_str().unwrap_or_default();
        let mut rows = TABLE.iter().filter(|(known, _)| *known == name).peekable();
        if rows.peek().is_none() {
            findings.push(format!("{name}: a new crate needs a row in xtask/src/tidy/edges.rs"));
            continue;
        }
        let may: Vec<&str> = rows.flat_map(|(_, may)| *may).copied().collect();
        let dependencies = package["dependencies"].as_array().map(Vec::as_slice);
        for dependency in dependencies.unwrap_or_default() {
            let on = dependency["name"].as_str().unwrap_or_default();
            let ours = dependency["source"].is_null();
            if ours && dependency["kind"] != "dev" && !may.contains(&on) {
                findings.push(format!("{name} must not depend on {on} (xtask/src/tidy/edges.rs)"));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn one(name: &str, on: &str, kind: Option<&str>) -> Vec<String> {
        let dependency = json!({"name": on, "source": null, "kind": kind});
        check(&json!({"packages": [{"name": name, "source": null, "dependencies": [dependency]}]}))
    }

    #[test]
    fn edges_point_down() {
        assert_eq!(one("thetis-wal", "thetis-journal", None).len(), 0);
        assert_eq!(one("thetis-journal", "thetis-wal", None).len(), 1);
        assert_eq!(one("thetis-kafka", "thetis-journal", None).len(), 1);
        assert_eq!(one("thetis-kafka", "thetis-journal", Some("dev")).len(), 0);
        assert_eq!(one("thetis-e2e", "thetis-types", None).len(), 1);
        assert_eq!(one("thetis-new", "thetis-types", None).len(), 1);
        assert_eq!(one("thetis-bench", "thetis", None).len(), 0);
        assert_eq!(one("thetis-bench", "thetis-e2e", None).len(), 0);
        assert_eq!(one("thetis-cli", "thetis-e2e", None).len(), 1);
    }

    #[test]
    fn foreign_crates_are_free() {
        let foreign = json!({"name": "bytes", "source": "registry", "kind": null});
        let package = json!({"name": "thetis-types", "source": null, "dependencies": [foreign]});
        let stranger = json!({"name": "bytes", "source": "registry", "dependencies": []});
        assert_eq!(check(&json!({"packages": [package, stranger]})).len(), 0);
    }

    #[test]
    fn the_table_has_no_circle() {
        // Each row may name only rows above it, but for the group that shares a list.
        for (position, (name, may)) in TABLE.iter().enumerate() {
            for on in *may {
                let below = TABLE[..position].iter().any(|(known, _)| known == on);
                assert!(below, "{name} may depend on {on}, which is not above it");
            }
        }
    }
}
