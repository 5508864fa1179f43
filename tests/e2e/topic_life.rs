//! A topic has one name, one retention and one life, whichever protocol asks.

use thetis_e2e::driver::Driver;
use thetis_e2e::reproduce;
use thetis_e2e::server::{Server, free_address};

/// A server with listeners for all protocols.
struct Node {
    server: Server,
    pulsar: String,
    http: String,
}

impl Node {
    fn start(test: &str, flags: &[&str]) -> Option<Node> {
        reproduce(test);
        let pulsar = free_address();
        let http = free_address();
        let own = ["--pulsar", &pulsar, "--pulsar-http", &http, "--upkeep-interval=200ms"];
        let flags: Vec<String> = own.iter().chain(flags).map(ToString::to_string).collect();
        Some(Node { server: Server::start_with_text_and(test, &flags)?, pulsar, http })
    }

    /// Runs a case of `topic_life.py`.
    fn run(&self, case: &str) {
        let Node { server, pulsar, http } = self;
        let arguments = [case, pulsar, http, server.bootstrap(), server.text()];
        Driver::python("topic_life.py", &arguments).finish();
    }
}

#[test]
fn a_name_means_one_thing() {
    let Some(node) = Node::start("topic_life::a_name_means_one_thing", &[]) else { return };
    node.run("one_name");
}

#[test]
fn acls_are_those_of_the_resolved_topic() {
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&secret, [b's'; 32]).unwrap();
    let secret = format!("--pulsar-token-secret-file={}", secret.path().display());
    let flags = ["--access-obey-rules=true", "--access-super-users=User:root", &secret];
    let Some(node) = Node::start("topic_life::acls_are_those_of_the_resolved_topic", &flags) else {
        return;
    };
    node.run("rights");
}

#[test]
fn a_topic_has_one_retention() {
    let flags = ["--topic-retention=1h"];
    let Some(node) = Node::start("topic_life::a_topic_has_one_retention", &flags) else { return };
    node.run("one_retention");
}
