//! `thetis apply`, `thetis export` and the setting `apply.file`, with the file of the manual.

use std::fs;

use serde_json::json;
use tempfile::TempDir;
use thetis_e2e::api::Api;
use thetis_e2e::builder::Builder;
use thetis_e2e::builder::Listener::{Admin, Peer, Pulsar, PulsarHttp};
use thetis_e2e::cluster::Cluster;
use thetis_e2e::repository;
use thetis_e2e::server::{Server, Stop, run};
use thetis_e2e::wait::eventually;

const UNCHANGED: &str = "nothing to change\n";

/// What the manual's example lacks.
const MORE: &str = r#"
[[namespace]]
name = "public/default"
policies.properties = { team = "a \"b\"" }
policies.delayedDelivery = { active = true, tickTime = 1000.0 }
[[topic]]
name = "defaults.v1"
replication_factor = 1
settings = { "retention.ms" = "7d", "cleanup.policy" = ["delete", "compact"], "flush.ms" = 9223372036854775807 }
[[topic]]
name = "persistent://public/default/for-ever"
partitions = 2
settings.retention.ms = "forever"
keeps_backlog = true
policies.maxProducers = 3
[[default]]
name = "segment.ms"
value = "1d"
[[topic]]
name = "non-persistent://shop/eu/passing"
[[topic]]
name = "lines"
protocol = "text"
[[acl]]
principal = "Group:contractors"
resource = "topic"
name = "shop/"
pattern = "prefixed"
permission = "deny"
operations = ["all"]
[[quota]]
client_id = ""
limits.request_percentage = 12.5
"#;

fn example() -> String {
    let manual = fs::read_to_string(repository().join("docs/operations/apply.md")).unwrap();
    manual.split_once("```toml\n").unwrap().1.split_once("```").unwrap().0.to_owned()
}

/// The state file, and the logins of `root` and `alice`.
struct Files(TempDir);

impl Files {
    fn new() -> Files {
        let files = Files(TempDir::new().unwrap());
        files.write("root", "root:secret");
        files.write("alice", "alice:first");
        files.write("alice.password", "first\r\n");
        files
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        fs::write(self.path(name), bytes).unwrap();
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn node(&self) -> Builder {
        Server::builder()
            .listen(&[Admin])
            .flags(["--kafka-authenticate=true", "--access-enforce-acls=true"])
            .flags([format!("--access-admin-file={}", self.path("root"))])
            .login("root", "secret")
    }

    /// The stdout of a command that succeeds, or the stderr of one that fails.
    fn command(&self, node: &Server, user: &str, words: &[&str]) -> Result<String, String> {
        let mut command = run(words[0]);
        command.args(&words[1..]).args(["--admin", node.admin(), "--login", &self.path(user)]);
        let output = command.output().unwrap();
        let [stdout, stderr] =
            [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
        if output.status.success() { Ok(stdout) } else { Err(stderr) }
    }

    fn apply(
        &self,
        node: &Server,
        user: &str,
        state: impl AsRef<[u8]>,
        flags: &[&str],
    ) -> Result<String, String> {
        self.write("state.toml", state);
        self.command(node, user, &[&["apply", &self.path("state.toml")], flags].concat())
    }

    fn export(&self, node: &Server) -> String {
        self.command(node, "root", &["export"]).unwrap()
    }

    /// Applies a state as a dry run, for real, and once more. Returns what the real run has printed.
    #[track_caller]
    fn converge(&self, node: &Server, user: &str, state: &str, flags: &[&str]) -> String {
        let planned = self.apply(node, user, state, &[flags, &["--dry-run"]].concat()).unwrap();
        let done = self.apply(node, user, state, flags).unwrap();
        assert!(planned.lines().rev().skip(1).eq(done.lines().rev().skip(1)), "{planned}{done}");
        assert_eq!(self.apply(node, user, state, flags).unwrap(), UNCHANGED);
        done
    }
}

#[test]
fn an_export_rebuilds_its_cluster_and_a_second_apply_changes_nothing() {
    let (files, state) = (Files::new(), example() + MORE);
    let mut node = files.node().start();
    files.converge(&node, "root", &state, &[]);
    // A session ends when the salt of its user changes.
    let session = node.api().login("alice", "first").ok("POST", "/session", None);
    let session = node.api().bearer(session["token"].as_str().unwrap());
    let export = files.export(&node);
    assert!(!export.contains("first") && export.contains("\"retention.ms\" = \"7d\""), "{export}");
    for line in ["keeps_backlog = true", "maxProducers = 3", "[[default]]"] {
        assert!(export.contains(line), "{export}");
    }
    let windows =
        format!("\u{feff}{}", state.replace('\n', "\r\n").replace("\"30d\"", "2592000000"));
    let windows = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes));
    for same in [&windows, export.as_bytes()] {
        assert_eq!(files.apply(&node, "root", same, &["--prune=all"]).unwrap(), UNCHANGED);
    }
    session.get("/session");

    files.write("alice.password", "second");
    assert!(files.converge(&node, "root", &state, &[]).starts_with("update user alice\n"));
    node.api().login("alice", "second").get("/session");

    node.stop(Stop::Kill);
    node.wipe();
    node.start_again();
    files.converge(&node, "root", &export, &[]);
    assert_eq!(files.export(&node), export);

    node.add_flags([format!("--apply-file={}", files.path("state.toml"))]);
    node.restart(Stop::Kill);
    node.await_log("apply.file is applied");
    assert!(!node.log().contains("made a change"));
    files.write("state.toml", "[[topic]]\nname = 'orders'\npartitions = 1");
    node.restart(Stop::Kill);
    node.await_log("state.toml:3: topic orders cannot shrink");
    assert_eq!(files.export(&node), export);
}

#[test]
fn a_restart_undoes_no_later_change_and_a_refused_file_is_a_fault() {
    let files = Files::new();
    let start = "[[topic]]\nname = 'log'\npartitions = 2\nsettings.retention.ms = '1h'\n\
                 [[user]]\nname = 'alice'\npassword_file = 'alice.password'\n[[user]]\nname = 'bob'\n";
    files.write("start.toml", start);
    let mut node =
        files.node().flags([format!("--apply-file={}", files.path("start.toml"))]).start();
    node.api().ok("PATCH", "/topics/log", Some(&json!({ "settings": { "retention.ms": "30d" } })));
    node.api().ok("PUT", "/users/alice", Some(&json!({ "password": "second" })));
    node.api().ok("DELETE", "/users/bob", None);
    let export = files.export(&node);
    files.write(
        "start.toml",
        start
            .replace("1h", "60m")
            .replace("[[user]]\nname = 'bob'\n", "")
            .replace("[[topic]]", "[[user]]\nname = 'bob'\n[[topic]]"),
    );
    node.restart(Stop::Kill);
    assert_eq!(files.export(&node), export);
    node.api().login("alice", "second").get("/session");

    let has_fault =
        |node: &Server| node.api().get("/health").to_string().contains("apply_file_refused");
    files.write("start.toml", "[[topic]]\nname = 'log'\npartitions = 1");
    node.restart(Stop::Kill);
    eventually("the refusal is a fault", || has_fault(&node));
    files.write("start.toml", "[[topic]]\nname = 'log'\npartitions = 3");
    eventually("the corrected file is applied", || !has_fault(&node));
    assert!(files.export(&node).contains("partitions = 3"));
}

#[test]
fn config_check_finds_what_a_new_cluster_would_refuse() {
    let files = Files::new();
    let check = |state: &str| {
        files.write("start.toml", state);
        let flag = format!("--apply-file={}", files.path("start.toml"));
        let enforces = format!("--access-enforce-acls={}", state.contains("alice"));
        let output = run("config")
            .args(["check", &flag, &enforces, "--access-super-users=User:a"])
            .output()
            .unwrap();
        (
            output.status.success(),
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
        )
    };
    assert!(check(&(example() + MORE)).0);
    for bad in [
        "[[topic]]\nname = 'a b'",
        "[[acl]]\nprincipal = 'User:a'\nresource = 'cluster'\noperations = ['all']",
        "[[topic]]\nname = 'a'\nreplication_factor = 0",
        "[[topic]]\nname = 'a.b'\n[[topic]]\nname = 'a_b'",
        "[[namespace]]\nname = 'public/a'\npolicies.messageTTL = -1",
        "[[default]]\nname = 'retention.ms'\nvalue = 'soon'",
    ] {
        let (is_valid, text) = check(bad);
        assert!(!is_valid && text.contains("start.toml:"), "{bad}\n{text}");
    }
}

#[test]
fn a_bad_file_changes_nothing_and_the_error_names_its_line() {
    let files = Files::new();
    let node = files.node().start();
    files.converge(&node, "root", &example(), &[]);
    let before = files.export(&node);
    for (bad, line, words) in [
        ("[[topic]]\nname = b", 4, "needs double quotes"),
        ("[[topic]]\nname = 'b'\npartition = 1", 5, "partitions"),
        ("[[topics]]\nname = 'b'", 3, "topic"),
        ("[user]\nname = 'b'", 3, "two brackets"),
        ("[[topic]]\nname = 'new'", 4, "twice"),
        ("[[topic]]\nname = 'new-partition-0'", 4, "collides"),
        ("[[topic]]\nname = 'a.b'\n[[topic]]\nname = 'a_b'", 6, "collides"),
        ("[[topic]]\nname = 'no/such/b'", 4, "no namespace"),
        ("[[topic]]\nname = 'orders'\npartitions = 5", 5, "cannot shrink"),
        ("[[topic]]\nname = 'orders'\nsettings.retention.ms = '1d'", 3, "protected"),
        ("replication_factor = 3", 3, "the most here is 1"),
        ("settings.retension.ms = 1", 3, "retention.ms"),
        ("[topic.settings]\n'retention.ms' = 'soon'", 4, "soon"),
        ("settings.retention.ms = '1d'\nsettings.'retention.ms' = '2d'", 4, "twice"),
        ("settings.retention.ms = 600.000", 3, "whole number"),
        ("[[quota]]\nuser = 'b'\nlimits.producer_byte_rate = '500.000'", 5, "may mean"),
        (
            "[[acl]]\nname = 'public/default/b'\nprincipal = 'User:b'\nresource = 'topic'\noperations = ['all']",
            4,
            "means b",
        ),
        ("settings.thetis.link = 'a/b'", 3, "thetis.link"),
        ("[[user]]\nname = 'b'\npassword_file = 'absent'", 5, "could not read"),
        ("[[user]]\nname = 'b'\npassword = 'x'", 5, "password_file"),
        ("[[user]]\nname = 'root'", 4, "admin_file"),
        ("[[acl]]\nprincipal = 'b'\nresource = 'cluster'\noperations = ['all']", 3, "User:"),
        ("[[quota]]\nuser = 'b'\nlimits.producer_byte_rate = 0", 5, "above 0"),
        ("[[namespace]]\nname = 'no/such'", 4, "no tenant"),
        ("[[namespace]]\nname = 'shop/us'\npolicies.messageTTL = -1", 5, "0 or more"),
    ] {
        let state = format!("[[topic]]\nname = 'new'\n{bad}\n");
        let error = files.apply(&node, "root", state, &["--prune=all"]).unwrap_err();
        let expected = [&format!("state.toml:{line}: "), words, "nothing was changed"];
        assert!(expected.iter().all(|it| error.contains(it)), "{bad}\n{error}");
    }
    assert!(files.apply(&node, "root", "", &["--prune=all"]).unwrap_err().contains("is empty"));
    assert_eq!(files.export(&node), before);
}

#[test]
fn pruning_needs_a_flag_and_all_rights_and_spares_what_must_stay() {
    let files = Files::new();
    let node = files.node().start();
    let acl = |user: &str, rest: &str| {
        format!("[[acl]]\nprincipal = 'User:{user}'\noperations = ['all']\n{rest}\n")
    };
    let on_topic = |name: &str| format!("resource = 'topic'\nname = '{name}'");
    let rights = acl("alice", "resource = 'cluster'") + &acl("alice", &on_topic("own"));
    files.converge(&node, "root", &(example() + MORE + &rights), &[]);

    let own = "[[topic]]\nname = 'own'\n";
    files.converge(&node, "alice", &format!("{own}settings.retention.ms = '1h'"), &[]);
    assert_eq!(files.apply(&node, "alice", own, &[]).unwrap(), UNCHANGED);
    let foreign = files.apply(&node, "alice", format!("{own}[[topic]]\nname = 'lines'"), &[]);
    assert!(foreign.unwrap_err().contains("state.toml:3: User:alice lacks"));
    let pruned = files.apply(&node, "alice", own, &["--prune=topics"]);
    for error in [pruned, files.command(&node, "alice", &["export"])].map(Result::unwrap_err) {
        assert!(error.contains("for some topics") && !error.contains("lines"), "{error}");
    }

    let rights = acl("alice", &on_topic("*")) + &acl("bob", &on_topic("old"));
    let rights = rights + &acl("alice", &on_topic("pay")) + "permission = 'deny'\n";
    files.converge(&node, "root", &(rights + "[[user]]\nname = 'bob'"), &[]);
    let state =
        [own, &acl("eve", &on_topic("*")), &acl("eve", &on_topic("own")), "permission = 'deny'"];
    let expected = "\
delete user bob
delete topic defaults.v1
delete topic for-ever
delete topic lines
delete topic non-persistent://shop/eu/passing
delete topic shop/eu/returns
update topic own
  retention.ms: 1h -> not set
create acl Deny User:eve from * All on topic own
create acl Allow User:eve from * All on topic *
delete acl Allow User:bob from * All on topic old
delete acl Deny Group:contractors from * All on topic prefix shop/
delete quota default client id
delete quota user alice
delete namespace shop/eu
delete tenant shop
created 2, updated 1, deleted 12
";
    assert_eq!(files.converge(&node, "alice", &state.concat(), &["--prune=all"]), expected);
}

#[test]
#[ignore = "ci: slow"]
fn three_nodes_apply_one_file_at_their_start() {
    let files = Files::new();
    files.write("start.toml", example() + MORE);
    let node = files.node().flags([format!("--apply-file={}", files.path("start.toml"))]);
    let mut nodes = Vec::from([(); 3].map(|()| node.clone().listen(&[Peer]).build()));
    // As in the chart, all have the same seeds, so they come up together.
    let seeds = Vec::from_iter(nodes.iter().map(|it| it.address(Peer))).join(",");
    for node in &mut nodes {
        node.add_flags([format!("--join={seeds}")]);
        node.spawn_again();
    }
    nodes.iter().for_each(|node| node.await_log("apply.file is applied"));
    let mut nodes = Cluster::start(nodes);
    let state = (example() + MORE).replace("replication_factor = 1", "replication_factor = 2");
    let changed = files.converge(&nodes[1], "root", &state, &["--prune=all"]);
    assert!(changed.ends_with("factor: 1 -> 2\ncreated 0, updated 1, deleted 0\n"), "{changed}");

    nodes[0].api().ok("POST", "/topics", Some(&json!({ "name": "late" })));
    let export = files.export(&nodes[2]);
    assert!(export.contains("late"), "{export}");
    nodes[0].stop(Stop::Kill);
    let again = eventually("it exports", || files.command(&nodes[1], "root", &["export"]));
    assert_eq!(again, export);

    files.write("start.toml", "[[topic]]\nname = 'a'\nsettings.retention.ms = 'soon'");
    assert!(nodes[0].try_start_again().is_err());
    nodes[0].await_log("start.toml:3");
}

/// A state that takes a while to apply.
fn many_topics(days: u32) -> String {
    let topic = |it| format!("[[topic]]\nname = 't{it:03}'\nsettings.retention.ms = '{days}d'\n");
    String::from_iter((0..200).map(topic))
}

/// Until the first of [`many_topics`] keeps three days.
fn await_first_change(node: &Server) {
    eventually("the file is begun", || {
        let topic = node.api().try_outside("GET", "/api/v1/topics/t000");
        topic.is_ok_and(|(_, it)| it.contains("259200000"))
    });
}

fn await_end_of_file(node: &Server) {
    eventually("it has gone on", || {
        let log = node.latest_log();
        (log.contains("apply.file is applied") || log.contains("held up")).then_some(()).ok_or(log)
    });
}

#[test]
#[ignore = "ci: slow"]
fn the_file_of_a_paused_node_does_not_undo_its_correction() {
    let files = Files::new();
    let mut nodes = Cluster::start(files.node().members(3, |_, it| it));
    files.apply(&nodes[1], "root", many_topics(7), &[]).unwrap();
    files.write("start.toml", many_topics(3));
    nodes[0].stop(Stop::Term);
    nodes[0].add_flags([format!("--apply-file={}", files.path("start.toml"))]);
    nodes[0].spawn_again();
    await_first_change(&nodes[1]);
    nodes[0].signal("STOP");
    eventually("it is corrected", || files.apply(&nodes[1], "root", many_topics(30), &[]));
    nodes[0].signal("CONT");
    await_end_of_file(&nodes[0]);
    nodes[0].restart(Stop::Term);
    await_end_of_file(&nodes[0]);
    assert_eq!(
        files.apply(&nodes[1], "root", many_topics(30), &["--dry-run"]).unwrap().lines().next(),
        UNCHANGED.lines().next()
    );
}

#[test]
fn a_file_that_was_applied_in_part_can_be_rolled_back() {
    let files = Files::new();
    files.write("start.toml", many_topics(7));
    let mut node =
        files.node().flags([format!("--apply-file={}", files.path("start.toml"))]).start();
    node.await_log("apply.file is applied");
    node.stop(Stop::Term);
    files.write("start.toml", many_topics(3));
    node.spawn_again();
    await_first_change(&node);
    node.stop(Stop::Kill);
    files.write("start.toml", many_topics(7));
    node.start_again();
    await_end_of_file(&node);
    assert_eq!(files.apply(&node, "root", many_topics(7), &[]).unwrap(), UNCHANGED);
}

#[test]
fn a_topic_has_its_own_retention_before_the_default_falls() {
    let files = Files::new();
    let node = files.node().start();
    let topic = "[[topic]]\nname = 'pay'\nsettings.";
    files.converge(&node, "root", &format!("{topic}max.message.bytes = 500000"), &[]);
    let state =
        format!("[[default]]\nname = 'retention.ms'\nvalue = '1h'\n{topic}retention.ms = '30d'");
    let done = files.converge(&node, "root", &state, &["--prune=settings"]);
    let places = ["retention.ms: 30", "default", "not set"].map(|it| done.find(it).expect(&done));
    assert!(places.is_sorted(), "{done}");
}

#[test]
fn a_prefix_of_the_default_namespace_allows_nothing_in_other_tenants() {
    let (files, prefix) = (Files::new(), "persistent://public/default/s");
    let node = files.node().start();
    let state = format!(
        "[[acl]]\nprincipal = 'User:al'\noperations = ['read']\nresource = 'topic'\npattern = 'prefixed'\nname = '{prefix}'"
    );
    let add = ["acl", "add", "--user=al", "--operation=read", "--prefixed", "--topic", prefix];
    for refused in [files.apply(&node, "root", state, &[]), files.command(&node, "root", &add)] {
        assert!(refused.unwrap_err().contains("tenants that begin with s"));
    }
}

#[test]
fn a_restore_brings_back_no_permission_that_was_revoked_meanwhile() {
    let files = Files::new();
    let node = files.node().flags(["--topic-undo=1h"]).listen(&[Pulsar, PulsarHttp]).start();
    let acl = |user| {
        format!(
            "[[acl]]\nprincipal = 'User:{user}'\noperations = ['read']\nresource = 'topic'\nname = 'ev'\n"
        )
    };
    let acls = ["al", "bob", "eve", "mal"].map(acl).concat();
    let state = format!("[[topic]]\nname = 'ev'\nprotocol = 'pulsar'\n{acls}");
    files.converge(&node, "root", &state, &[]);
    let mut delete = run("topic");
    delete.args(["delete", "ev", "-s", node.bootstrap(), "--login", &files.path("root")]);
    assert!(delete.status().unwrap().success());
    let run = |line: &str| files.command(&node, "root", &Vec::from_iter(line.split(' '))).unwrap();
    run("acl delete --user al");
    let pulsar = Api::new(node.address(PulsarHttp)).login("root", "secret");
    let topic = "/admin/v2/persistent/public/default/ev";
    assert_eq!(pulsar.try_outside("PUT", topic).unwrap().0, 204);
    assert_eq!(pulsar.try_outside("DELETE", &format!("{topic}/permissions/mal")).unwrap().0, 204);
    let pruned = files.converge(&node, "root", &acl("bob"), &["--prune=acls"]);
    assert!(pruned.contains("User:eve") && pruned.ends_with("deleted 1\n"), "{pruned}");
    run("topic restore ev --replace --accept-acls");
    let acls = run("acl list");
    assert!(acls.contains("User:bob") && acls.matches("User:").count() == 1, "{acls}");
}

#[test]
fn two_states_at_once_leave_the_acls_of_one() {
    let files = Files::new();
    let node = files.node().start();
    let acl = |name: &str, permission: &str| {
        format!(
            "[[acl]]\nprincipal = 'User:eve'\nresource = 'topic'\nname = '{name}'\noperations = ['read']\npermission = '{permission}'\n"
        )
    };
    files.write("denied.toml", acl("pay", "deny"));
    files.write("wide.toml", acl("*", "allow") + &acl("pay", "deny"));
    files.write("narrow.toml", acl("public", "allow"));
    let apply = |name: &str| {
        files.command(&node, "root", &["apply", &files.path(name), "--prune", "acls"]).unwrap()
    };
    for _ in 0..10 {
        apply("denied.toml");
        std::thread::scope(|scope| {
            scope.spawn(|| apply("wide.toml"));
            apply("narrow.toml");
        });
        let listed = files.command(&node, "root", &["acl", "list"]).unwrap();
        assert_ne!(listed.contains("deny"), listed.contains("public"), "{listed}");
    }
}

#[test]
#[ignore = "ci: slow"]
fn a_run_that_was_paused_undoes_nothing_of_a_later_one() {
    let files = Files::new();
    let nodes = files.node().cluster(3);
    let state = |days: u32| -> String {
        let topic = |number| {
            format!("[[topic]]\nname = 't{number:03}'\nsettings.retention.ms = '{days}d'\n")
        };
        (0..100).map(topic).collect()
    };
    [7, 1, 30].into_iter().for_each(|days| files.write(&format!("{days}.toml"), state(days)));
    let apply = |node: &Server, name: &str| {
        files.command(node, "root", &["apply", &files.path(name), "--prune", "settings"])
    };
    apply(&nodes[0], "7.toml").unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| apply(&nodes[2], "1.toml"));
        eventually("it has begun", || nodes[2].log().contains("7d -> 1d"));
        nodes[2].signal("STOP");
        eventually("it has lost its turn", || apply(&nodes[0], "30.toml"));
        nodes[2].signal("CONT");
    });
    assert_eq!(eventually("a node responds", || apply(&nodes[0], "30.toml")), UNCHANGED);
}
