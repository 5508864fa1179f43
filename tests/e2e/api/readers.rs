//! Readers of every kind, producers and transactions on three nodes: lists, resets, deletions, rights, metrics and a failover.

use serde_json::{Value, json};
use tempfile::TempDir;
use thetis_e2e::api::{Api, get};
use thetis_e2e::builder::Listener::{Pulsar, PulsarHttp, Text};
use thetis_e2e::cluster::Cluster;
use thetis_e2e::console;
use thetis_e2e::driver::Driver;
use thetis_e2e::server::{Server, Stop};
use thetis_e2e::wait::{eventually, such_that};

use crate::text::Client;

/// Three nodes with all protocols, and `stuck_readers.py`. Clients that do not log in may do everything.
pub(super) struct Scene {
    clients: Driver,
    pub(super) nodes: Cluster,
    pub(super) api: Api,
    _files: TempDir,
}

impl Scene {
    /// Creates `topics`, each with so many partitions. With `has_login`, the admin listener of the second node asks for one.
    pub(super) fn start(topics: &[(&str, u32)], has_login: bool) -> Scene {
        let files = TempDir::new().expect("there is room");
        std::fs::write(files.path().join("root"), "root:secret\n").expect("there is room");
        let node = Server::builder().listen(&[Text, Pulsar, PulsarHttp]).flags([
            &format!("--access-admin-file={}", files.path().join("root").display()),
            "--access-enforce-acls=true",
            "--access-super-users=User:ANONYMOUS",
            "--group-rebalance-delay=0s",
            "--group-consumer-heartbeat-interval=200ms",
            "--kafka-internal-partitions=3",
            "--maintenance-interval=1s",
        ]);
        let nodes = node.cluster_with(3, |index, node| match has_login && index == 1 {
            true => node.flags(["--admin-authenticate=true"]).login("root", "secret"),
            false => node.flags(["--admin-authenticate=false"]),
        });
        let first = &nodes[0];
        let clients = Driver::python(
            "stuck_readers.py",
            &[first.bootstrap(), first.pulsar(), first.pulsar_http()],
        );
        nodes.await_balance();
        let api = first.api();
        for (name, partitions) in topics {
            let topic = json!({ "name": name, "partitions": partitions, "settings": { "retention.ms": "-1" } });
            api.ok("POST", "/topics", Some(&topic));
        }
        Scene { clients, nodes, api, _files: files }
    }

    /// Has the clients take steps, separated by commas. Returns the result of the last.
    pub(super) fn step(&mut self, steps: &str) -> String {
        let mut result = String::new();
        for step in steps.split(", ") {
            self.clients.send(step);
            result = self.clients.await_word("done");
        }
        result
    }

    /// Whether a command succeeds, and what it prints, with single spaces.
    fn try_command(&self, node: usize, line: &str) -> (bool, String) {
        let (is_done, text) = self.nodes[node].command(line);
        (is_done, Vec::from_iter(text.split_whitespace()).join(" "))
    }

    /// A command that must succeed. It is repeated while it fails without effect because a leader is missing.
    #[track_caller]
    pub(super) fn command(&self, line: &str) -> String {
        let is_early =
            |text: &str| text.contains("try again") && text.contains("nothing was changed");
        let (is_done, text) = eventually(line, || {
            Some(self.try_command(0, line)).filter(|(is_done, text)| *is_done || !is_early(text))
        });
        assert!(is_done, "{line}: {text}");
        text
    }

    /// Repeats a command until it prints all `texts`.
    pub(super) fn await_output(&self, line: &str, texts: &[&str]) -> String {
        self.await_output_at(0, line, texts)
    }

    /// The same at each node that runs. Most of them do not lead what is asked for.
    pub(super) fn await_outputs(&self, line: &str, texts: &[&str]) {
        let running = (0..self.nodes.len()).filter(|node| self.nodes[*node].is_running());
        running.for_each(|node| drop(self.await_output_at(node, line, texts)));
    }

    fn await_output_at(&self, node: usize, line: &str, texts: &[&str]) -> String {
        eventually(&format!("`{line}` prints {texts:?}"), || {
            such_that(self.try_command(node, line).1, |text| {
                texts.iter().all(|it| text.contains(it))
            })
        })
    }

    pub(super) fn console_shows(&self, page: &str, texts: &[&str]) {
        console::shows(self.nodes[2].admin(), None, page, texts);
    }

    /// Waits until a series has this sum over all nodes.
    pub(super) fn await_metric(&self, series: &str, sum: f64) {
        let of_node = |node: &Server| {
            let text = get(node.admin(), "/metrics").1;
            text.lines().find_map(|it| it.strip_prefix(series)?.trim().parse::<f64>().ok())
        };
        eventually(&format!("{series} is {sum}"), || {
            such_that(self.nodes.iter().filter_map(of_node).reduce(|a, b| a + b), |it| {
                *it == Some(sum)
            })
        });
    }

    pub(super) fn text(&self, request: &str) -> String {
        Client::connect(&self.nodes[0]).ask(request)
    }
}

/// Waits until a list has exactly these names and lags.
fn await_lags(api: &Api, query: &str, expected: &str) {
    eventually(&format!("/readers{query} has {expected}"), || {
        let page = api.send("GET", &format!("/readers{query}"), None).1;
        let lag = |it: &Value| format!("{}={}", it["name"].as_str().unwrap_or_default(), it["lag"]);
        let lags =
            page["items"].as_array().map(|all| Vec::from_iter(all.iter().map(lag)).join(" "));
        such_that(lags, |it| it.as_deref() == Some(expected))
    });
}

#[track_caller]
pub(super) fn assert_refused(
    api: &Api,
    request: &str,
    body: Option<&Value>,
    status: u16,
    words: &str,
) {
    let (method, path) = request.split_once(' ').expect("it has a method");
    let (found, error) =
        eventually(request, || Some(api.send(method, path, body)).filter(|it| it.0 != 503));
    assert_eq!((found, &error["outcome"]), (status, &json!("not_done")), "{request}: {error}");
    assert!(error["error"].as_str().is_some_and(|it| it.contains(words)), "{request}: {error}");
}

#[test]
#[ignore = "ci: slow"]
fn readers_of_every_kind_are_listed_moved_and_deleted() {
    let topics = [("orders", 3), ("jobs", 1), ("unread", 1)];
    let mut scene = Scene::start(&topics, true);
    fill(&mut scene);
    refusals(&scene);
    resets(&mut scene);
    rights(&mut scene);

    scene.nodes[2].stop(Stop::Kill);
    // The list is served during the failover, too.
    scene.await_output("reader list", &["node 3", "audit"]);
    scene.nodes.await_takeover(3, 0);
    await_lags(&scene.api, "", "GET=4 audit=7 billing=6 mirror=3 workers=2");
    eventually("the lost node is named", || {
        scene.api.get("/readers")["unanswered"][0]["node"] == 3
    });
    // The clients go on where the operator has put them.
    assert_eq!(scene.step("join again billing orders consumer, read again 6"), "2 2 2 3 3 3");
    assert_eq!(
        scene.step("close again, subscribe again audit orders 10, receive again 7"),
        "1 2 2 2 3 3 3"
    );
    assert_eq!(scene.step("close again, share workers jobs 2"), "2 3");
    assert_eq!(scene.text("GET log"), "OK 1");

    for name in ["GET", "audit", "billing", "mirror", "workers"] {
        scene.await_output(&format!("reader delete {name} --dry-run"), &["would delete"]);
        assert!(scene.command(&format!("reader delete {name}")).contains("deleted"));
    }
    await_lags(&scene.api, "", "");
    assert_eq!((scene.text("CURSORS log"), scene.text("GET log")), ("OK".into(), "OK 0".into()));
    assert_refused(
        &scene.api,
        "GET /readers/group/billing",
        None,
        404,
        "there is no group billing",
    );
}

fn fill(scene: &mut Scene) {
    scene.step("produce orders 3 4, join clerk billing orders classic, read clerk 12");
    scene.step("subscribe auditor audit orders 10, receive auditor 12 1");
    scene.step("publish feeder jobs 4, share workers jobs 4");
    assert_eq!(scene.text("REGISTER log segment=2"), "OK");
    (0..5).for_each(|at| assert_eq!(scene.text(&format!("PUT log {at}")), "OK"));
    (0..3).for_each(|at| assert_eq!(scene.text("GET log"), format!("OK {at}")));
    assert_eq!(scene.text("CURSOR log mirror 1"), "OK 1");

    for index in [0, 2] {
        await_lags(
            &scene.nodes[index].api(),
            "?sort=lag",
            "mirror=4 audit=3 GET=2 billing=0 workers=0",
        );
    }
    await_lags(&scene.api, "?topic=orders", "audit=3 billing=0");
    await_lags(&scene.api, "?kind=share_group", "workers=0");
    await_lags(&scene.api, "?search=I&limit=1&cursor=1", "billing=0");
    await_lags(&scene.api, "?stuck=true&stuck_after_ms=0", "audit=3");
    scene.await_output("subscription list", &["audit subscription orders Active 1 3"]);
    scene.await_output("subscription describe audit", &["(Shared)", "orders 2 1 4 1 auditor"]);
    scene.await_output("reader describe billing", &["Stable (classic)", "clerk 127.0.0.1 3"]);
    scene.await_output(
        "producer list",
        &["jobs 0 pulsar feeder", "orders 0 kafka", "orders 2 kafka"],
    );
    let producers = eventually("all leaders report", || {
        Some(scene.api.get("/producers?topic=orders")).filter(|it| it["unanswered"][0].is_null())
    });
    assert_eq!(
        (&producers["total"], &producers["items"][0]["last_sequence"]),
        (&json!(3), &json!(3))
    );
}

fn refusals(Scene { api, .. }: &Scene) {
    let earliest = json!({ "to": "earliest" });
    assert_refused(
        api,
        "POST /readers/group/billing/reset?dry_run=true",
        Some(&earliest),
        409,
        "clerk",
    );
    assert_refused(api, "DELETE /readers/group/billing?topic=orders", None, 409, "clerk");
    assert_refused(api, "DELETE /readers/subscription/audit", None, 409, "auditor");
    assert_refused(api, "DELETE /readers/group/workers", None, 404, "no group workers");
    assert_refused(api, "GET /readers?topic=order", None, 404, "no topic");
    assert_refused(api, "POST /transactions/pulsar/x/abort", None, 404, "no transaction");
    for (body, status, words) in [
        (json!({ "to": { "time_ms": 1_700_000_000 } }), 422, "seconds"),
        (json!({ "to": { "time_ms": 4_000_000_000_000_u64 } }), 422, "future"),
        (json!({ "to": "latest", "partition": 3 }), 404, "no partition 3"),
    ] {
        assert_refused(api, "POST /readers/subscription/audit/reset", Some(&body), status, words);
    }
}

fn resets(scene: &mut Scene) {
    scene.step("close clerk, close auditor");
    for name in ["billing", "workers"] {
        scene.await_output(&format!("reader reset {name} --to beginning --dry-run"), &[" 0 4 0"]);
    }
    await_lags(&scene.api, "", "GET=2 audit=3 billing=0 mirror=4 workers=0");
    scene.command("reader reset billing --to @1700000002000");
    scene.command("reader reset workers --to end-2");
    scene.command("subscription reset audit --topic orders --to 2");
    scene.command("subscription reset audit --partition 1 --shift -1");
    scene.command("reader reset GET --to 1");
    scene.command("reader reset mirror --to 99");
    scene.command("reader reset mirror --kind cursor --shift -3");
    assert_eq!(scene.text("CURSORS log"), "OK\nmirror 2");
    await_lags(&scene.api, "?stuck=true", "audit=7 billing=6 workers=2");
}

fn rights(scene: &mut Scene) {
    scene.step("reserve audit bob, begin_kafka payer unread");
    let pulsar = scene.step("begin_pulsar unread");
    let root = scene.nodes[1].api();
    root.ok("PUT", "/users/alice", Some(&json!({ "password": "secret" })));
    let alice = root.login("alice", "secret");
    let await_total = |path: &str, total: u32| {
        eventually(&format!("{path} has {total}"), || alice.get(path)["total"] == total);
    };
    for list in ["/readers", "/producers", "/transactions"] {
        assert_eq!(alice.get(list)["total"], 0, "{list}");
    }
    assert_refused(&alice, "GET /readers/group/billing", None, 403, "Describe");

    scene.command(
        "acl add --user alice --group billing --topic log --topic unread --operation describe",
    );
    await_lags(&alice, "", "GET=4 billing=0");
    await_total("/transactions", 1);
    assert_eq!(alice.get("/transactions")["items"][0]["owner"], Value::Null);
    assert_eq!(alice.get("/readers/group/billing")["partitions"], json!([]));
    assert_refused(&alice, "GET /readers?topic=orders", None, 403, "Describe");
    let latest = json!({ "to": "latest" });
    assert_refused(&alice, "POST /readers/group/billing/reset", Some(&latest), 403, "Read");
    assert_refused(&alice, "DELETE /readers/queue/GET", None, 403, "Read");
    assert_refused(&alice, "POST /transactions/kafka/payer/abort", None, 403, "Write");
    assert_refused(
        &alice,
        &format!("POST /transactions/pulsar/{pulsar}/abort"),
        None,
        403,
        "Alter",
    );

    scene.command("acl add --user alice --group billing --topic orders --operation read");
    await_total("/producers?topic=orders", 3);
    eventually("she may reset the group", || {
        alice.send("POST", "/readers/group/billing/reset?dry_run=true", Some(&latest)).0 == 200
    });
    assert_refused(&alice, "DELETE /readers/group/billing", None, 403, "Delete");
    eventually("her node knows that the subscription is reserved", || {
        alice.send("DELETE", "/readers/subscription/audit?dry_run=true", None).0 == 403
    });
    assert_refused(&alice, "DELETE /readers/subscription/audit", None, 403, "may not use");
}
