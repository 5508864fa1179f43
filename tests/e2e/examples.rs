//! The producers and consumers of `docs/clients/examples`, with TLS, a login and ACLs. Owns the node; the checks are in
//! `clients/python/examples.py`.

use std::fs;
use std::process::Command;

use serde_json::json;
use thetis_e2e::apache::Java;
use thetis_e2e::builder::Listener::Admin;
use thetis_e2e::driver::Driver;
use thetis_e2e::network::Host;
use thetis_e2e::server::{self, Server};
use thetis_e2e::{repository, skip};

fn run(client: &str) {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let file = |name: &str| directory.path().join(name).display().to_string();
    fs::write(file("admin"), "admin:root-secret\n").expect("there is room");
    let mut openssl = Command::new("openssl");
    openssl.args(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=node".split(' '),
    );
    openssl.args(["-addext", "subjectAltName=IP:127.0.0.1"]);
    openssl.arg("-keyout").arg(file("key")).arg("-out").arg(file("certificate"));
    assert!(openssl.output().expect("openssl can be run").status.success());

    let pulsar = Host::default().free_address();
    let mut builder = Server::builder().listen(&[Admin]).flags([
        format!("--pulsar-tls={pulsar}"),
        format!("--access-admin-file={}", file("admin")),
        "--access-enforce-acls=true".to_owned(),
        "--admin-authenticate=true".to_owned(),
        "--group-rebalance-delay=0s".to_owned(),
    ]);
    for protocol in ["kafka", "pulsar"] {
        builder = builder.flags([
            format!("--{protocol}-authenticate=true"),
            format!("--{protocol}-tls-certificate-file={}", file("certificate")),
            format!("--{protocol}-tls-key-file={}", file("key")),
        ]);
    }
    // Always one node: further nodes would get the same Pulsar address.
    let mut node = builder.build();
    node.start_again();

    let setup = json!({
        "kafka": node.bootstrap(),
        "admin": node.admin(),
        "pulsar": pulsar,
        "thetis": server::program(),
        "directory": directory.path(),
        "jars": repository().join(".tools/kafka"),
        "modules": repository().join("tests/clients/js/node_modules"),
    });
    Driver::python("examples.py", &[client, &setup.to_string()]).finish();
}

#[test]
fn the_python_examples_write_and_read() {
    run("python");
}

#[test]
fn the_pulsar_examples_write_and_read() {
    run("pulsar");
}

#[test]
#[ignore = "ci: java"]
fn the_java_examples_write_and_read() {
    // It reserves the machine's capacity for a JVM until the test ends.
    let _java = match Java::find() {
        Ok(java) => java,
        Err(why) => return skip(&why),
    };
    run("java");
}

#[test]
#[ignore = "ci: node"]
fn the_node_examples_write_and_read() {
    run("node");
}

#[test]
#[ignore = "ci: nightly"]
fn the_go_examples_write_and_read() {
    if Command::new("go").arg("version").output().is_err() {
        return skip("Go is not installed");
    }
    run("go");
}
