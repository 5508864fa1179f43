//! What a container needs of the binary: addresses behind mapped ports, listeners on all interfaces, and a volume of another
//! user. These tests use plain processes, and no container engine.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use serde_json::Value;
use thetis_e2e::api::Api;
use thetis_e2e::driver::Driver;
use thetis_e2e::network::Network;
use thetis_e2e::server::free_address;
use thetis_e2e::wait::eventually;
use thetis_e2e::{skip, slots, tool};

use super::{Shell, signal};

fn serve(shell: &Shell, flags: &str) -> Driver {
    Driver::spawn(&mut shell.command(&format!("serve --json --data data {flags}")))
}

/// What a running node has written to stderr, which is a file.
fn log(node: &Driver) -> String {
    fs::read_to_string(format!("/proc/{}/fd/2", node.process())).expect("the node runs")
}

/// Runs `test` in a network of its own, where the usual ports are free and no other program reaches 0.0.0.0.
fn isolated(test: impl FnOnce(Shell) + Send) {
    let _weight = slots::take(slots::NODE);
    Network::run_in(|network| match network {
        Ok(_) => test(Shell::new()),
        Err(why) => skip(&why),
    });
}

fn python(shell: &Shell, code: &str) -> String {
    let mut python = Command::new(tool("python/bin/python", "THETIS_E2E_PYTHON"));
    python.args(["-c", code]).env("no_proxy", "*");
    let [stdout, _] = shell.ends(python, 0);
    stdout
}

#[test]
fn a_node_waits_for_its_published_address_and_commands_do_not_need_it() {
    let _weight = slots::take(slots::NODE);
    let mut shell = Shell::new();
    let (inside, published) = (free_address(), free_address());
    shell.export("THETIS_KAFKA_LISTEN", &inside);
    shell.export("THETIS_KAFKA_ADVERTISED", &inside);
    shell.export("THETIS_GROUP_REBALANCE_DELAY", "10ms");
    let waiting = || {
        let node = serve(&shell, "--advertised-from address");
        eventually("the node waits", || log(&node).contains("waiting for an address"));
        node
    };
    let node = waiting();
    signal(node.process(), "TERM");
    node.finish();
    shell.write("address", "0.0.0.0:1\n");
    shell.fails("serve --advertised-from address", 2, "address contains \"0.0.0.0:1\"");

    shell.write("address", "");
    let mut node = waiting();
    shell.write("address", &published);
    let ready: Value = serde_json::from_str(&node.await_word("")).unwrap();
    assert_eq!(ready["advertised"], published);
    shell.ok("topic create t");
    shell.pipe("x\n", "produce t");
    assert_eq!(shell.ok("consume t -g g"), "x\n");
    for line in ["group describe g", "group delete g", "topic describe t"] {
        shell.ok(line);
    }
    signal(node.process(), "TERM");
    node.finish();
}

#[test]
#[ignore = "ci: root"]
fn a_node_on_all_interfaces_names_a_host_to_its_clients() {
    const ASK: &str = "
from confluent_kafka.admin import AdminClient
from urllib.request import urlopen
print(AdminClient({'bootstrap.servers': '127.0.0.1:9094'}).list_topics(timeout=60).brokers)
print(urlopen('http://127.0.0.1:8080/lookup/v2/topic/persistent/public/default/t').read())";
    isolated(|mut shell| {
        shell.export("THETIS_KAFKA_LISTEN", "0.0.0.0:9092");
        shell.export("THETIS_KAFKA_ADVERTISED", "localhost:9092");
        for (flags, pulsar) in [
            ("0.0.0.0:9094", "localhost"),
            ("[::]:0 --pulsar-advertised-host 0.0.0.0", "localhost"),
            ("0:9094 --pulsar-advertised-host ::1", "[::1]"),
        ] {
            let flags = format!(
                "--pulsar 0.0.0.0:6650 --pulsar-http 0.0.0.0:8080 --admin 0.0.0.0:9600 --registry 0.0.0.0:8081 \
                 --kafka-listeners PLAINTEXT://0.0.0.0:9094?advertised={flags}"
            );
            let mut node = serve(&shell, &flags);
            node.await_word("");
            let told = python(&shell, ASK);
            assert!(told.contains("localhost:9094"), "{told}");
            assert!(told.contains(&format!("pulsar://{pulsar}:6650")), "{told}");
            let log = log(&node);
            assert!(log.contains("localhost is advertised") && !log.contains("//0.0.0.0"), "{log}");
        }
    });
}

#[test]
#[ignore = "ci: root"]
fn the_variables_of_the_image_leave_admin_on_loopback_and_pulsar_at_any_address() {
    const SEND: &str = "
import pulsar
client = pulsar.Client('pulsar://127.0.0.2:6650')
client.create_producer('t').send(b'x')
client.close()";
    isolated(|mut shell| {
        shell.export("THETIS_KAFKA_LISTEN", "0.0.0.0:9092");
        // Nothing listens there, so a client that follows the lookup fails.
        shell.export("THETIS_KAFKA_ADVERTISED", "[::1]:9092");
        let mut node = serve(&shell, "--pulsar 0.0.0.0:6650");
        assert!(node.await_word("").contains(r#""admin":"127.0.0.1:9600""#));
        python(&shell, SEND);
        shell.ok("config show");
        drop(node);
        shell.write("token", "a-token-that-is-long-enough\n");
        for flags in
            ["--admin=", "--kafka 0.0.0.0:9092", "--text 127.0.0.1:0 --text-token-file token"]
        {
            assert!(!serve(&shell, flags).await_word("").contains("admin"), "{flags}");
        }
    });
}

#[test]
#[ignore = "ci: root"]
fn the_demo_can_listen_on_all_interfaces() {
    isolated(|shell| {
        let mut demo = Driver::spawn(&mut shell.command("demo --all-interfaces --json"));
        let ready = demo.await_word("");
        assert!(!ready.contains("0.0.0.0"), "{ready}");
        assert_eq!(Api::new("127.0.0.2:9600").get("/topics/orders")["name"], "orders");
        assert!(shell.ok("topic list -b 127.0.0.2:9092").contains("orders"));
        signal(demo.process(), "TERM");
        demo.finish();
    });
}

#[test]
#[ignore = "ci: root"]
fn a_directory_of_another_user_is_refused_with_the_remedy() {
    let shell = Shell::new();
    fs::set_permissions(shell.home.path(), Permissions::from_mode(0o755)).unwrap();
    let serve = "serve --kafka 127.0.0.1:0";
    let member = format!("{serve} --cluster 127.0.0.1:0");
    for (line, code) in [(serve, 1), (&member, 1), ("demo --free-ports", 1), ("config check", 2)] {
        let mut command = shell.command(&format!("{line} --data ."));
        command.uid(65532).gid(7);
        let said = shell.ends(command, code).concat();
        assert!(said.contains("chown -R 65532:7"), "{line}: {said}");
    }
    // Only a directory inside the bucket is another user's.
    let own = shell.home.path().join("own");
    fs::create_dir_all(own.join("bucket/~unfinished")).unwrap();
    for directory in [own.clone(), own.join("bucket")] {
        std::os::unix::fs::chown(directory, Some(65532), None).unwrap();
    }
    fs::set_permissions(own.join("bucket/~unfinished"), Permissions::from_mode(0o700)).unwrap();
    let mut command = shell
        .command(&format!("{serve} --data own/data --objects file://{}/bucket", own.display()));
    command.uid(65532).gid(7);
    let said = shell.ends(command, 1).concat();
    assert!(said.contains("chown -R 65532:7"), "{said}");
}
