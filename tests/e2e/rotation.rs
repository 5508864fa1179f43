//! Changing the secret and turning on TLS, node by node. `upgrade.py` has the Kafka and Pulsar clients.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use tempfile::TempDir;
use thetis_e2e::api::get;
use thetis_e2e::builder::Builder;
use thetis_e2e::builder::Listener::{Admin, Peer, Pulsar, PulsarHttp, Text};
use thetis_e2e::cluster::Cluster;
use thetis_e2e::driver::Driver;
use thetis_e2e::server::{self, Server, Stop};
use thetis_e2e::wait::{eventually, such_that};
use thetis_text::client::Client;

use crate::cluster_tls::{Authority, refused};

/// Its lines are one secret.
const OLD: &str = "# of all nodes\r\n0123456789abcdef\r\nghijklmnopqrstuv\r\n";
const NEW: &str = "fedcba9876543210\n";

/// The secret files of one node.
struct Secrets(TempDir);

impl Secrets {
    fn new(secret: &str) -> Secrets {
        let files = Secrets(tempfile::tempdir().unwrap());
        files.write("secret", secret);
        files
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    fn flags(&self) -> [String; 2] {
        [
            format!("--cluster-secret-file={}", self.path("secret").display()),
            format!("--cluster-previous-secret-file={}", self.path("previous").display()),
        ]
    }

    fn begin_rotation(&self, node: &Server) {
        self.write("previous", OLD);
        self.write("secret", NEW);
        await_health(node, |it| it.contains("is still accepted"));
    }

    fn end_rotation(&self, node: &Server) {
        fs::remove_file(self.path("previous")).unwrap();
        await_health(node, |it| !it.contains("is still accepted"));
    }
}

#[track_caller]
fn await_health(node: &Server, holds: impl Fn(&str) -> bool) {
    eventually("health shows the step", || {
        such_that(get(node.admin(), "/health").1, |it| holds(it))
    });
}

fn start_clients(nodes: &Cluster) -> Driver {
    let [pulsar, http] = [Pulsar, PulsarHttp].map(|it| nodes.addresses(it).join(","));
    let mut clients = Driver::python("upgrade.py", &[&nodes.bootstrap(), &pulsar, &http]);
    clients.await_word("running");
    clients
}

fn await_progress(nodes: &Cluster, clients: &mut Driver) {
    nodes.await_replicas();
    clients.send("progress");
    clients.await_word("progressed");
}

fn check(mut clients: Driver) {
    clients.send("check");
    clients.await_word("checked");
    clients.finish();
}

/// Writes through each node during `work`. Text clients do not retry, so they notice a connection that is cut between nodes.
fn without_text_errors(nodes: &Cluster, work: impl FnOnce()) {
    let mut clients = Vec::from_iter(nodes.iter().map(|node| {
        let (host, port) = node.text().rsplit_once(':').unwrap();
        Client::connect(host, port.parse().unwrap(), None).unwrap()
    }));
    clients[0].register("lines", None).unwrap();
    thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(Duration::from_millis(5)) == Err(RecvTimeoutError::Timeout) {
                for client in &mut clients {
                    client.put("lines", "a line").unwrap();
                }
            }
        });
        work();
    });
}

#[test]
#[ignore = "ci: nightly"]
fn the_secret_is_rotated_under_load_without_a_restart() {
    let files = [OLD; 3].map(Secrets::new);
    let nodes = Server::builder()
        .listen(&[Pulsar, PulsarHttp, Text])
        .cluster_with(3, |index, node| node.flags(files[index].flags()));
    let mut clients = start_clients(&nodes);
    without_text_errors(&nodes, || {
        for (node, files) in nodes.iter().zip(&files) {
            files.begin_rotation(node);
            await_progress(&nodes, &mut clients);
        }
        nodes.iter().for_each(|node| await_health(node, |it| it.contains("no connection uses")));
        for (node, files) in nodes.iter().zip(&files) {
            files.end_rotation(node);
            await_progress(&nodes, &mut clients);
            assert!(!node.log().contains("the removed secret"));
        }
    });
    check(clients);

    // As in hashicorp/consul#719: the failed attempt leaves nothing behind.
    let late = Secrets::new(OLD);
    let mut node = Server::builder().join(&nodes[0]).flags(late.flags()).build();
    assert!(node.try_start_again().is_err());
    node.await_log("have different secrets");
    late.write("secret", NEW);
    node.start_again();
}

#[test]
#[ignore = "ci: nightly"]
fn steps_in_a_wrong_order_are_named_and_can_be_made_up_for() {
    let files = [OLD; 3].map(Secrets::new);
    let mut nodes =
        Server::builder().cluster_with(3, |index, node| node.flags(files[index].flags()));
    files[0].write("secret", NEW);
    nodes[0].await_log("would cut this node off");

    // The third node is forgotten.
    (0..2).for_each(|index| files[index].begin_rotation(&nodes[index]));
    nodes[1].restart(Stop::Kill);
    nodes.await_replicas();
    for index in 0..2 {
        await_health(&nodes[index], |it| it.contains("give all nodes the same new"));
        files[index].end_rotation(&nodes[index]);
        nodes[index].await_log("still used the removed secret");
    }
    await_health(&nodes[2], |it| it.contains("have different secrets"));
    files[2].begin_rotation(&nodes[2]);
    nodes.await_replicas();
}

/// With `THETIS_E2E_RELEASED_BINARY`, the nodes run that release until their first restart.
fn before_the_change() -> Builder {
    let node = Server::builder().listen(&[Pulsar, PulsarHttp]);
    match std::env::var_os("THETIS_E2E_RELEASED_BINARY") {
        Some(program) => node.program(Path::new(&program)),
        None => node,
    }
}

/// Two rolling restarts under load: the first adds `flags` and `cluster.WHAT_optional`, and the second removes the latter.
fn turn_on(nodes: &mut Cluster, what: &str, flags: &[String]) {
    let mut clients = start_clients(nodes);
    let variable = format!("THETIS_CLUSTER_{}_OPTIONAL", what.to_uppercase());
    for node in nodes.iter_mut() {
        node.add_flags(flags);
        node.set_program(&server::program());
    }
    for is_optional in [true, false] {
        for (index, stop) in [Stop::Term, Stop::Kill, Stop::Term].into_iter().enumerate() {
            nodes[index].add_variable(&variable, &is_optional.to_string());
            nodes[index].restart(stop);
            await_progress(nodes, &mut clients);
            await_health(&nodes[index], |it| it.contains("are still accepted") == is_optional);
        }
    }
    check(clients);
}

#[test]
#[ignore = "ci: nightly"]
fn a_secret_is_added_under_load() {
    let files = Secrets::new(NEW);
    let mut nodes = before_the_change().cluster(3);
    turn_on(&mut nodes, "secret", &files.flags());
    let said = refused(&nodes[0], &[]);
    assert!(said.contains("only one of the two nodes has a shared secret"), "{said}");
}

#[test]
#[ignore = "ci: nightly"]
fn tls_is_turned_on_under_load() {
    let (files, authority) = (Secrets::new(OLD), Authority::new());
    let mut nodes = before_the_change().flags(&files.flags()[..1]).cluster(3);
    turn_on(&mut nodes, "tls", &authority.flags("one", &authority));
    let said = refused(&nodes[0], &files.flags());
    assert!(said.contains("the other node uses TLS between nodes"), "{said}");
}

#[test]
fn a_setting_for_a_change_needs_what_it_changes() {
    let node = Server::builder().listen(&[Peer, Admin]);
    for flag in ["previous-secret-file=a", "secret-optional=true", "tls-optional=true"] {
        let mut node = node.clone().flags([format!("--cluster-{flag}")]).build();
        assert!(node.try_start_again().is_err());
        node.await_log("set both, or neither");
    }
}
