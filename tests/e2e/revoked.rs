//! A right that was revoked while a node was away does not hold on that node when it is back.

use std::io::Read as _;
use std::path::Path;

use thetis_e2e::api::Api;
use thetis_e2e::builder::Builder;
use thetis_e2e::builder::Listener::{Admin, Peer};
use thetis_e2e::cluster::Cluster;
use thetis_e2e::network::{Host, Network};
use thetis_e2e::server::Server;
use thetis_e2e::skip;
use thetis_e2e::wait::{eventually, such_that};

pub(crate) fn guarded_node(login: &Path) -> Builder {
    let flags = [&format!("--access-admin-file={}", login.display()), "--access-enforce-acls=true"];
    Server::builder().login("root", "secret").flags(flags)
}

/// Three nodes on which anonymous clients may read and delete the topic `orders`.
struct Site {
    nodes: Cluster,
    files: tempfile::TempDir,
}

impl Site {
    fn new(place: impl Fn(usize, Builder) -> Builder) -> Site {
        let files = tempfile::tempdir().expect("there is room");
        let login = files.path().join("root");
        std::fs::write(&login, "root:secret").expect("there is room");
        let site = Site { nodes: guarded_node(&login).cluster_with(3, place), files };
        let topic = serde_json::json!({ "name": "orders" });
        site.nodes[0].api().ok("POST", "/topics", Some(&topic));
        site.change_right("add");
        site
    }

    fn change_right(&self, act: &str) {
        let login = self.files.path().join("root");
        let acl = "--user ANONYMOUS --topic orders --operation read,delete";
        self.nodes[0].await_command(&format!("acl {act} {acl} --login {}", login.display()));
    }

    fn await_absence_of_the_last(&self) {
        eventually("node 3 is missed", || {
            let said = self.nodes[0].api().try_outside("GET", "/health");
            said.is_ok_and(|it| it.1.contains("node 3 is unavailable"))
        });
    }

    fn cut_off_the_last(&self, network: &Network, hosts: &[Host; 3]) {
        for other in [0, 1] {
            network.block(&hosts[other], self.nodes[2].address(Peer));
            network.block(&hosts[2], self.nodes[other].address(Peer));
        }
        self.await_absence_of_the_last();
    }

    fn anonymous(&self) -> Api {
        Api::new(self.nodes[2].admin())
    }
}

#[test]
fn a_request_that_has_waited_at_a_paused_node_is_judged_by_the_new_acls() {
    let site = Site::new(|_, node| node);
    site.nodes[2].signal("STOP");
    site.await_absence_of_the_last();
    site.change_right("delete");
    let mut waiting = site.anonymous().open("DELETE", "/topics/orders", None);
    site.nodes[2].signal("CONT");
    let mut response = String::new();
    waiting.read_to_string(&mut response).expect("the node responds");
    assert!(
        response.contains("lacks the right") || response.contains("lost contact"),
        "{response}"
    );
    site.nodes[0].api().ok("GET", "/topics/orders", None);
}

fn in_a_network(test: fn(&Network, &[Host; 3], &Site)) {
    Network::run_in(|network| match network {
        Ok(network) => {
            let hosts = [0, 1, 2].map(|number| network.host(number));
            test(&network, &hosts, &Site::new(|index, node| node.host(&hosts[index])));
        }
        Err(why) => skip(&format!("needs root, to make a network: {why}")),
    });
}

#[test]
#[ignore = "ci: root"]
fn a_node_that_nobody_can_call_forwards_nothing_by_its_old_acls() {
    in_a_network(|network, hosts, site| {
        let read = || site.anonymous().send("GET", "/topics/orders/records", None);
        assert_eq!(read().0, 200);
        for other in [0, 1] {
            network.block(&hosts[other], site.nodes[2].address(Peer));
        }
        site.change_right("delete");
        let (status, body) = read();
        assert!(status == 403 || body.to_string().contains("lost contact"), "{status}: {body}");
    });
}

#[test]
#[ignore = "ci: root"]
fn a_node_that_is_cut_off_begins_no_change() {
    in_a_network(|network, hosts, site| {
        site.cut_off_the_last(network, hosts);
        site.change_right("delete");
        let delete = || site.anonymous().send("DELETE", "/topics/orders", None);
        let (status, body) = delete();
        assert!(status == 503 && body.to_string().contains("lost contact"), "{status}: {body}");
        let login = site.files.path().join("root");
        let listed = site.nodes[2].command(&format!("acl list --login {}", login.display()));
        assert!(!listed.1.contains("ANONYMOUS"), "{listed:?}");
        let log_in = || site.anonymous().login("new", "secret").send("GET", "/topics", None).0;
        assert_eq!(log_in(), 503, "the user may have been added meanwhile");
        network.reconnect();
        eventually("it knows the new ACLs", || such_that(delete().0, |status| *status == 403));
        eventually("it knows all users", || such_that(log_in(), |status| *status == 401));
        site.nodes[0].api().ok("GET", "/topics/orders", None);
    });
}

#[test]
#[ignore = "ci: root"]
fn a_link_leaves_a_source_node_that_is_cut_off() {
    in_a_network(|network, hosts, site| {
        let login = site.files.path().join("root");
        let as_root = |command: &str| format!("{command} --login {}", login.display());
        for right in [
            "--user ANONYMOUS --topic * --operation read,describe-configs",
            "--user ANONYMOUS --group * --cluster --operation describe",
            "--user eve --topic orders --operation read",
        ] {
            site.nodes[0].await_command(&as_root(&format!("acl add {right}")));
        }
        let copy = guarded_node(&login).listen(&[Admin]).start();
        let source = site.nodes[2].bootstrap();
        copy.await_command(&as_root(&format!("link create east --source {source}")));
        let has_eve = || copy.await_command(&as_root("acl list")).contains("User:eve");
        eventually("the ACL is copied", has_eve);

        site.cut_off_the_last(network, hosts);
        site.nodes[0].await_command(&as_root("acl delete --user eve"));
        eventually("the ACL is removed", || !has_eve());
    });
}
