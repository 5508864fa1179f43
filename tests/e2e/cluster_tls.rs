//! Nodes that prove themselves by certificates, made with the commands of the documentation, and nodes that cannot.

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;
use thetis_e2e::builder::Listener::{Peer, Text};
use thetis_e2e::repository;
use thetis_e2e::server::{Server, Stop};

use crate::tls::{Files, thetis};

/// An authority, and certificates for the nodes one, two and three.
pub(crate) struct Authority(TempDir);

impl Authority {
    /// Runs the commands of `docs/operations/tls.md`.
    pub(crate) fn new() -> Authority {
        let page = repository().join("docs/operations/tls.md");
        let page = std::fs::read_to_string(page).expect("the page is there");
        let blocks = page.split("```sh\n").filter_map(|block| block.split("```").next());
        let commands = blocks.into_iter().find(|block| block.contains("openssl x509"));
        let directory = tempfile::tempdir().expect("a temporary directory can be made");
        let mut shell = Command::new("sh");
        shell.args(["-ec", commands.expect("the page has them")]).current_dir(directory.path());
        let made = shell.output().expect("a shell can be started");
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        Authority(directory)
    }

    /// The flags of a node that trusts `authority`.
    pub(crate) fn flags(&self, node: &str, authority: &Authority) -> Vec<String> {
        let path = |directory: &Path, name: &str| directory.join(name).display().to_string();
        let own = self.0.path();
        vec![
            format!("--cluster-tls-certificate-file={}", path(own, &format!("{node}.pem"))),
            format!("--cluster-tls-key-file={}", path(own, &format!("{node}.key"))),
            format!("--cluster-tls-ca-file={}", path(authority.0.path(), "ca.pem")),
        ]
    }
}

/// What a node says that is refused by the cluster of `member`.
pub(crate) fn refused(member: &Server, flags: &[String]) -> String {
    let meeting = member.address(Peer);
    let data = tempfile::tempdir().expect("a temporary directory can be made");
    let data = data.path().display().to_string();
    let mut arguments = vec!["serve", "--data", &data, "--kafka", "127.0.0.1:0", "--join", meeting];
    arguments.extend(flags.iter().map(String::as_str));
    let (code, _, said) = thetis(&arguments, "");
    assert_eq!(code, Some(1), "{said}");
    said
}

#[test]
fn nodes_prove_themselves() {
    let (ours, others) = (Authority::new(), Authority::new());
    // Text clients use TLS as well, with a certificate that means nothing to nodes.
    let front = Files::naming(&["localhost"]);
    let node = Server::builder().listen(&[Text]).flags([
        format!("--text-tls-certificate-file={}", front.path("certificate.pem")),
        format!("--text-tls-key-file={}", front.path("key.pem")),
    ]);
    let names = ["one", "two", "three"];
    let mut nodes = node.cluster_with(3, |index, node| node.flags(ours.flags(names[index], &ours)));

    // Topics on all nodes: each takes every command, and forwards most of them.
    let ask = |node: &Server, commands: &str| {
        let address = node.text().replace("127.0.0.1", "localhost");
        let trusted = front.path("certificate.pem");
        let (code, said, wrong) =
            thetis(&["repl", "--addr", &address, "--tls-ca", &trusted], commands);
        assert_eq!(code, Some(0), "{said}{wrong}");
        said
    };
    for topic in ["a", "b", "c", "d", "e", "f"] {
        assert_eq!(ask(&nodes[0], &format!("register {topic}\nput {topic} x\n")), "OK\nOK\n");
        assert_eq!(ask(&nodes[1], &format!("put {topic} y\nget {topic}\n")), "OK\nOK x\n");
        assert_eq!(ask(&nodes[2], &format!("get {topic}\n")), "OK y\n");
    }

    let said = refused(&nodes[0], &others.flags("one", &others));
    assert!(
        said.contains("certificate is signed by no authority in cluster.tls_ca_file"),
        "{said}"
    );
    nodes[0].await_log("the other node refuses this node's certificate");
    let said = refused(&nodes[0], &others.flags("one", &ours));
    assert!(
        said.contains("one.pem: it is signed by no authority in cluster.tls_ca_file"),
        "{said}"
    );
    let said = refused(&nodes[0], &[]);
    assert!(said.contains("uses TLS between nodes") && said.contains("on all nodes"), "{said}");
    nodes[0].await_log("the other node does not seem to use TLS between nodes");

    // A restart with a renewed certificate; here it is that of another node.
    nodes[1].stop(Stop::Term);
    let renewed = |name: &str| {
        std::fs::copy(ours.0.path().join(name), ours.0.path().join(name.replace("three", "two")))
    };
    renewed("three.pem").and(renewed("three.key")).expect("the files can be replaced");
    nodes[1].start_again();
    nodes.await_replicas();
}

#[test]
fn a_cluster_without_certificates_refuses_nodes_with_some() {
    let authority = Authority::new();
    let node = Server::builder().listen(&[Peer]).start();
    let said = refused(&node, &authority.flags("one", &authority));
    assert!(said.contains("does not seem to use TLS") && said.contains("on all nodes"), "{said}");
    node.await_log("the client speaks TLS, and this listener has no certificate");
}
