//! What a test needs beyond Rust and the Python clients. It says so in its attribute: `#[ignore = "ci: java, etcd"]`.
//! Owns these words and what is installed for each; `tests/README.md` lists them.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, Result};

use crate::tools;

/// Begins the reason of an ignored test that `cargo xtask ci` runs.
const MARK: &str = "ci:";

/// One word of a mark.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Need {
    Slow,
    Nightly,
    Alone,
    Root,
    Packages,
    Faketime,
    Kcat,
    Man,
    Node,
    Go,
    Etcd,
    Java,
    Pulsar,
    PulsarBroker,
    Bookkeeper,
    S3,
    Seaweedfs,
    Azurite,
    Schemathesis,
    Kubernetes,
    Podman,
    Containers,
    Prometheus,
    Browser,
    Avro,
    Tables,
    Iceberg,
    Spark,
    Postgres,
}

const WORDS: [(&str, Need); 29] = [
    ("slow", Need::Slow),
    ("nightly", Need::Nightly),
    ("alone", Need::Alone),
    ("root", Need::Root),
    ("packages", Need::Packages),
    ("faketime", Need::Faketime),
    ("kcat", Need::Kcat),
    ("man", Need::Man),
    ("node", Need::Node),
    ("go", Need::Go),
    ("etcd", Need::Etcd),
    ("java", Need::Java),
    ("pulsar", Need::Pulsar),
    ("pulsar-broker", Need::PulsarBroker),
    ("bookkeeper", Need::Bookkeeper),
    ("s3", Need::S3),
    ("seaweedfs", Need::Seaweedfs),
    ("azurite", Need::Azurite),
    ("schemathesis", Need::Schemathesis),
    ("kubernetes", Need::Kubernetes),
    ("podman", Need::Podman),
    ("containers", Need::Containers),
    ("prometheus", Need::Prometheus),
    ("browser", Need::Browser),
    ("avro", Need::Avro),
    ("tables", Need::Tables),
    ("iceberg", Need::Iceberg),
    ("spark", Need::Spark),
    ("postgres", Need::Postgres),
];

/// The needs in the reason of an ignored test; `None` if the reason is not a mark, so that no stage runs the test.
pub(crate) fn parse(reason: &str) -> Result<Option<BTreeSet<Need>>> {
    let Some(words) = reason.strip_prefix(MARK) else { return Ok(None) };
    let need = |word: &str| {
        let found = WORDS.iter().find(|(known, _)| *known == word.trim());
        found.map(|(_, need)| *need).with_context(|| {
            let known = WORDS.map(|(known, _)| known).join(", ");
            format!("unknown word {:?} in the mark {reason:?}; use {known}", word.trim())
        })
    };
    words.split(',').map(need).collect::<Result<_>>().map(Some)
}

/// Installs what is missing for these needs.
pub(crate) fn install(repository: &Path, needs: &BTreeSet<Need>) -> Result<()> {
    needs.iter().try_for_each(|need| match need {
        Need::Slow | Need::Nightly | Need::Alone => Ok(()),
        Need::Root => tools::for_root(),
        Need::Packages => tools::programs(&[("systemd-analyze", "systemd")]),
        Need::Faketime => tools::programs(&[("faketime", "faketime")]),
        Need::Kcat => tools::programs(&[("kcat", "kcat")]),
        Need::Man => tools::programs(&[("man", "man-db")]),
        Need::Node => tools::kafkajs(repository),
        Need::Go => tools::kafka_go(repository),
        Need::Etcd => tools::etcd(repository),
        Need::Java => tools::kafka(repository),
        Need::Pulsar => tools::pulsar(repository, "client"),
        Need::PulsarBroker => tools::pulsar(repository, "broker"),
        Need::Bookkeeper => tools::bookkeeper(repository),
        Need::S3 => tools::s3_server(repository),
        Need::Seaweedfs => tools::seaweedfs(repository),
        Need::Schemathesis => tools::schemathesis(repository),
        Need::Azurite => tools::azurite(repository),
        Need::Kubernetes => tools::kubernetes(repository),
        Need::Podman => tools::podman(repository),
        Need::Containers => tools::containers(repository),
        Need::Prometheus => tools::prometheus(repository),
        Need::Browser => tools::browser(repository),
        Need::Avro => tools::avro(repository),
        Need::Tables => tools::table_readers(repository),
        Need::Iceberg => tools::iceberg(repository),
        Need::Spark => tools::spark(repository),
        Need::Postgres => tools::postgres(),
    })
}

/// `cargo xtask install`: installs what any stage needs.
pub(crate) fn install_all(repository: &Path) -> Result<()> {
    tools::python_package()?;
    tools::python_clients(repository)?;
    tools::linter(repository, "ruff")?;
    tools::mdbook(repository)?;
    tools::tlc(repository)?;
    install(repository, &WORDS.map(|(_, need)| need).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_lists_needs_and_other_reasons_are_no_marks() {
        assert_eq!(parse("ci: java, s3").unwrap(), Some([Need::Java, Need::S3].into()));
        assert_eq!(parse("run by another test").unwrap(), None);
    }

    /// A misspelled mark must not keep its test from running unnoticed.
    #[test]
    fn an_unknown_word_is_an_error() {
        let error = parse("ci: slow, jvm").unwrap_err().to_string();
        assert!(error.contains("\"jvm\"") && error.contains("java"), "{error}");
        assert!(parse("ci:").is_err());
    }
}
