//! Logins, users, ACLs, quotas, settings, events and health, on three nodes whose Kafka listeners alone ask for a login.

use std::io::{BufRead as _, BufReader};
use std::process::Output;

use serde_json::{Value, json};
use tempfile::TempDir;
use thetis_e2e::api::Api;
use thetis_e2e::cluster::Cluster;
use thetis_e2e::server::{Server, Stop, run};
use thetis_e2e::wait::eventually;

/// Three nodes with ACLs, and a login file for each of `root` and `alice`. The password of both is `secret`.
struct Guarded {
    nodes: Cluster,
    files: TempDir,
}

impl Guarded {
    fn start() -> Guarded {
        let files = TempDir::new().expect("there is room");
        for user in ["root", "alice"] {
            std::fs::write(files.path().join(user), format!("{user}:secret\n"))
                .expect("there is room");
        }
        let nodes = Server::builder()
            .flags(["--kafka-authenticate=true", "--access-enforce-acls=true"])
            .flags([format!("--access-admin-file={}", files.path().join("root").display())])
            .login("root", "secret")
            .cluster(3);
        nodes.iter().for_each(|node| node.await_health("\"ok\""));
        Guarded { nodes, files }
    }

    fn api(&self, node: usize, user: &str) -> Api {
        self.nodes[node].api().login(user, "secret")
    }

    /// A command at the second node.
    fn command(&self, user: &str, line: &str) -> Output {
        let mut words = line.split(' ');
        let mut command = run(words.next().expect("it has a name"));
        command.args(words).arg("--login").arg(self.files.path().join(user));
        match line.starts_with("topic") {
            true => command.args(["--server", self.nodes[1].bootstrap()]),
            false => command.args(["--admin", self.nodes[1].admin()]),
        };
        command.output().expect("the program runs")
    }

    #[track_caller]
    fn stdout(&self, user: &str, line: &str) -> String {
        let output = self.command(user, line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).expect("it is text")
    }
}

#[track_caller]
fn assert_refused((status, body): (u16, Value), expected: (u16, &str), words: &str) {
    assert_eq!((status, body["code"].as_str().unwrap_or_default()), expected, "{body}");
    assert_eq!(body["outcome"], "not_done");
    assert!(body["error"].as_str().is_some_and(|it| it.contains(words)), "{body}");
}

#[test]
fn any_node_manages_access_and_reports_on_the_others() {
    let mut cluster = Guarded::start();
    cluster.api(1, "root").ok("PUT", "/users/alice", Some(&json!({ "password": "secret" })));
    let knows_her = |node| cluster.api(node, "root").get("/users").to_string().contains("alice");
    eventually("all nodes know the user", || (0..3).all(knows_her));
    no_route_is_open(&cluster);
    acls(&cluster);
    quotas(&cluster);
    reports(&cluster);
    sessions(&cluster);

    let session = cluster.api(2, "root").ok("POST", "/session", None);
    cluster.nodes[2].stop(Stop::Kill);
    let health = cluster.command("root", "health");
    assert_eq!(health.status.code(), Some(1));
    assert!(
        String::from_utf8_lossy(&health.stdout).contains("degraded (node 3): node 3"),
        "{health:?}"
    );
    let unanswered = cluster.api(0, "root").get("/events")["unanswered"].to_string();
    assert!(unanswered.contains("\"node\":3"), "{unanswered}");
    session_outlives_its_node(
        &mut cluster.nodes,
        session["token"].as_str().expect("it has a token"),
    );
}

/// The third node has begun the session, and is down.
fn session_outlives_its_node(nodes: &mut Cluster, token: &str) {
    let apis = Vec::from_iter(nodes.iter().map(|it| Api::new(it.admin()).bearer(token)));
    let status = |api: &Api, path| api.send("GET", path, None).0;
    eventually("another node accepts it", || status(&apis[0], "/session") == 200);
    // Only the node that has made such a token can check it.
    let made_by = |node| Api::new(nodes[0].admin()).bearer(&format!("thetis_{node}_unsigned"));
    assert_eq!([3, 9].map(|node| status(&made_by(node), "/session")), [503, 401]);
    nodes[2].start_again();
    eventually("its own node accepts it", || status(&apis[2], "/session") == 200);
    let mut stream = eventually("it follows a topic", || {
        let mut lines = BufReader::new(apis[1].open("GET", "/topics/orders/follow", None)).lines();
        lines.next()?.ok()?.contains("200").then_some(lines)
    });
    eventually("it logs out", || apis[0].send("DELETE", "/session", None).0 != 503);
    assert!(stream.any(|line| line.expect("a line").contains("the session has ended")));
    eventually("no node accepts it", || apis.iter().all(|it| status(it, "/session") == 401));
}

fn no_route_is_open(cluster: &Guarded) {
    let nobody = Api::new(cluster.nodes[1].admin());
    for (path, methods) in nobody.get("/openapi.json")["paths"].as_object().expect("it has paths") {
        let segments = path.split('/').skip(3).map(|it| if it.starts_with('{') { "1" } else { it });
        let url = format!("/{}", Vec::from_iter(segments).join("/"));
        for (method, operation) in methods.as_object().expect("it has methods") {
            let method = method.to_uppercase();
            assert_refused(nobody.send(&method, &url, None), (401, "unauthenticated"), "log in");
            let needs = operation["description"].as_str().expect("it names its rights");
            if path.contains("{topic}")
                || needs.contains("on cluster")
                    && !needs.contains(", or")
                    && needs.starts_with("Needs")
            {
                let response = cluster.api(1, "alice").send(&method, &url, None);
                assert_refused(response, (403, "forbidden"), "User:alice lacks");
            }
        }
    }
}

fn acls(cluster: &Guarded) {
    cluster.stdout("root", "topic create orders --partitions 1");
    eventually("the topic is listed", || cluster.stdout("root", "topic list").contains("orders"));
    let sees_orders = || cluster.stdout("alice", "topic list").contains("orders");
    assert!(!sees_orders());
    cluster.stdout(
        "root",
        "acl add --user alice --topic ord --group g --prefixed --operation read,DESCRIBE_CONFIGS",
    );
    assert!(sees_orders(), "Kafka's listener has the same users and ACLs");
    assert_eq!(cluster.stdout("root", "acl list --json --group g").lines().count(), 2);
    assert_eq!(
        cluster.command("alice", "acl add --user alice --cluster --operation all").status.code(),
        Some(1)
    );

    let other = cluster.api(2, "root");
    let first = eventually("another node has them", || {
        Some(other.get("/acls?limit=3")).filter(|it| it["total"] == 4)
    });
    let last =
        other.get(&format!("/acls?cursor={}", first["next_cursor"].as_str().expect("one is left")));
    assert_eq!(
        (&last["items"][0], &last["next_cursor"]),
        (&other.get("/acls")["items"][3], &Value::Null)
    );

    let full_name = "--user alice --topic persistent://a/b/c --operation read --deny";
    assert!(cluster.command("root", &format!("acl add {full_name}")).status.success());
    assert_eq!(other.get("/acls?name=a/b/c")["items"][0]["name"], "a/b/c");
    assert!(cluster.command("root", &format!("acl delete {full_name}")).status.success());

    let delete = |query: &str| other.send("DELETE", &format!("/acls?{query}"), None);
    assert_refused(delete(""), (422, "invalid"), "all ACLs");
    assert_refused(delete("name=ord&dryrun=true"), (400, "malformed"), "did you mean dry_run?");
    assert_refused(delete("name=ord&dry_run=yes"), (400, "malformed"), "dry_run is \"yes\"");
    assert_refused(delete("resource=topics"), (400, "malformed"), "one of topic, group");
    let in_body = other.send("DELETE", "/acls?name=ord", Some(&json!({ "dry_run": true })));
    assert_refused(in_body, (400, "malformed"), "no body");
    assert_eq!(
        cluster.stdout("root", "acl delete --user alice --topic ord --dry-run").lines().count(),
        2
    );
    assert_eq!(cluster.command("root", "acl delete --topic ord --literal").status.code(), Some(1));
    assert!(sees_orders());
    cluster.stdout("root", "acl delete --user alice --topic ord");
    assert!(!sees_orders());
}

fn quotas(cluster: &Guarded) {
    cluster.stdout("root", "quota set --user alice --default-client-id --produce-rate 1MiB");
    cluster.stdout("root", "quota set --user alice --default-client-id --request-percentage 12.5");
    let listed = cluster.stdout("root", "quota list");
    assert!(["(default)", "MiB/s", "12.5 %"].iter().all(|it| listed.contains(it)), "{listed}");
    cluster
        .stdout("root", "quota delete --user alice --default-client-id --only request_percentage");
    let api = cluster.api(1, "root");
    let left = json!([{ "user": "alice", "client_id": "", "producer_byte_rate": 1_048_576.0, "consumer_byte_rate": null, "request_percentage": null }]);
    assert_eq!(api.get("/quotas")["items"], left);
    let nothing = json!({ "user": "alice", "producer_byte_rate": 0 });
    assert_refused(api.send("PUT", "/quotas", Some(&nothing)), (422, "invalid"), "above 0");
}

fn reports(cluster: &Guarded) {
    let setting = cluster.stdout("root", "config show admin.listen --node 3");
    assert!(
        setting.contains(cluster.nodes[2].admin()) && setting.contains("flag --admin"),
        "{setting}"
    );
    eventually("the removal is an event", || {
        cluster.stdout("root", "events ACL:").contains("remove ACL: Allow User:alice")
    });
    cluster.stdout("root", "acl add --user alice --cluster --operation describe");
    assert_eq!(cluster.stdout("alice", "events ACL:"), "", "the audit trail needs Alter");

    let record = json!({ "records": [{ "value": "one" }] });
    let succeeds = |(status, body): (u16, Value)| (status == 200).then_some(body);
    eventually("a record is appended", || {
        succeeds(cluster.api(0, "root").send("POST", "/topics/orders/records", Some(&record)))
    });
    for api in (0..3).map(|node| cluster.api(node, "root")) {
        let get = |path| eventually(path, || succeeds(api.send("GET", path, None)));
        assert_eq!(
            get("/topics/orders/partitions/0/records/0/location")["forms"][0]["engine"],
            "journal"
        );
        assert_eq!(get("/topics/orders/cost")["stored_bytes"], 0);
        assert_eq!(get("/space?node=1")["is_cut"], false);
        assert_refused(api.send("GET", "/space?node=9", None), (404, "not_found"), "no node 9");
    }
}

fn sessions(cluster: &Guarded) {
    let begin = |user| {
        let session = cluster.api(1, user).ok("POST", "/session", None);
        Api::new(cluster.nodes[0].admin())
            .bearer(session["token"].as_str().expect("it has a token"))
    };
    let (root, alice) = (begin("root"), begin("alice"));
    assert_eq!(alice.get("/session")["user"], "alice", "another node takes the token");
    assert_refused(alice.send("POST", "/session", None), (403, "forbidden"), "password");
    root.ok("DELETE", "/users/alice", None);
    eventually("the session ends with its user", || alice.send("GET", "/session", None).0 == 401);
    root.ok("DELETE", "/session", None);
    assert_eq!(root.send("GET", "/session", None).0, 401);
}
