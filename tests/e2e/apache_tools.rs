//! Apache Kafka's command line tools, unmodified: each does its work on Thetis and prints the result.

use std::fs::{self, File};

use kafka_protocol::messages::{ListPartitionReassignmentsRequest, MetadataRequest};
use serde_json::json;
use thetis_e2e::apache::Java;
use thetis_e2e::builder::Listener::Admin;
use thetis_e2e::server::{Server, run};
use thetis_e2e::skip;
use thetis_e2e::wait::eventually;
use thetis_e2e::wire::Connection;

const GROUPS: &str = "consumer.group.ConsumerGroupCommand";
const SHARES: &str = "consumer.group.ShareGroupCommand";
const REASSIGN: &str = "reassign.ReassignPartitionsCommand";

/// Alone, because it starts five JVMs at a time, and some tools have short timeouts that cannot be set.
#[test]
#[ignore = "ci: java, alone, nightly"]
fn every_tool_does_its_work() {
    let java = match Java::find() {
        Ok(java) => java,
        Err(why) => return skip(&why),
    };
    java.log_only_errors();
    let flags = [
        "--access-obey-rules=true",
        "--access-allow-without-rules=true",
        "--group-rebalance-delay=0s",
    ];
    let server = Server::builder().flags(flags).start();
    let tools = Tools { java, address: server.bootstrap().to_owned() };
    tools.write("input", "one\ntwo\nthree\n");
    tools.run("TopicCommand", "@ --create --topic lines --partitions 1", &["Created topic lines"]);
    // Most of the time goes into starting JVMs.
    std::thread::scope(|scope| {
        for part in [records_and_groups, share_groups, loads, settings, cluster] {
            let tools = &tools;
            scope.spawn(move || part(tools));
        }
    });
}

/// The plan names a fourth node, so the records have to be copied, and the throttle keeps that from ending.
#[test]
#[ignore = "ci: java, alone, nightly"]
fn a_reassignment_is_throttled_listed_cancelled_and_verified() {
    let java = match Java::find() {
        Ok(java) => java,
        Err(why) => return skip(&why),
    };
    java.log_only_errors();
    let nodes = Server::builder().cluster(4);
    let tools = Tools { java, address: nodes[0].bootstrap().to_owned() };
    tools.await_in_sync(&[]);
    tools.write("input", &format!("{}\n", "x".repeat(1_000)).repeat(3_000));
    tools.run("TopicCommand", "@ --create --topic lines --replica-assignment 2:3:1", &["Created"]);
    tools.await_in_sync(&[2, 3, 1]);
    tools.run("ConsoleProducer", "@ --topic lines", &[]);
    tools.write("topics.json", r#"{"version": 1, "topics": [{"topic": "lines"}]}"#);
    let generate = "@ --generate --topics-to-move-json-file topics.json --broker-list 2,3,4";
    tools.run(REASSIGN, generate, &[r#""replicas":[2,3,1]"#, "Proposed partition reassignment"]);
    let partition = json!({"topic": "lines", "partition": 0, "replicas": [4, 2, 3]});
    tools.write("plan.json", &json!({"version": 1, "partitions": [partition]}).to_string());
    let with_plan = |act: &str, expected: &[&str]| {
        tools.run(REASSIGN, &format!("@ --reassignment-json-file plan.json {act}"), expected);
    };

    with_plan("--execute --throttle 1000", &["Successfully started"]);
    tools.await_in_sync(&[4, 2, 3]);
    tools.run(REASSIGN, "@ --list", &["lines-0: replicas: 4,2,3,1. adding: 4. removing: 1."]);
    with_plan("--cancel", &["Successfully cancelled", "Clearing broker-level throttles"]);
    tools.await_in_sync(&[2, 3, 1]);

    with_plan("--execute", &["Successfully started"]);
    eventually("the reassignment ends", || {
        let request = ListPartitionReassignmentsRequest::default().with_topics(None);
        let listed = Connection::open(&tools.address).ok()?.request(0, &request).ok()?;
        (listed.error_code == 0 && listed.topics.is_empty()).then_some(())
    });
    with_plan("--verify", &["lines-0 is completed"]);
    let all = "@ --topic lines --partition 0 --offset earliest --max-messages 3000";
    tools.run("consumer.ConsoleConsumer", all, &[&vec!["x".repeat(1_000); 3_000].join(" ")]);
}

/// `kafka-topics` looks a name up in the list of all topics, and `kafka-configs` refuses a list with such a name.
#[test]
#[ignore = "ci: java, nightly"]
fn a_topic_of_another_namespace_is_found_and_stops_no_tool() {
    let java = match Java::find() {
        Ok(java) => java,
        Err(why) => return skip(&why),
    };
    java.log_only_errors();
    let server = Server::builder().listen(&[Admin]).start();
    let tools = Tools { java, address: server.bootstrap().to_owned() };
    tools.write("input", "");
    tools.write("configs.properties", "client.id=kafka-configs");
    let state = "[[namespace]]\nname = 'public/shop'\n[[topic]]\nname = 'public/shop/carts'\n[[topic]]\nname = 'lines'\n";
    tools.write("state.toml", state);
    let mut apply = run("apply");
    apply.arg(tools.java.home().join("state.toml")).args(["--admin", server.admin()]);
    assert!(apply.status().expect("the program can be run").success());

    tools.run("ConfigCommand", "@ --describe --topic lines", &["configs for topic lines"]);
    let all = "@ --describe --entity-type topics --command-config configs.properties";
    tools.run("ConfigCommand", all, &["configs for topic lines"]);
    tools.run("TopicCommand", "@ --describe --topic public/shop/carts", &["PartitionCount"]);
    tools.run("TopicCommand", "@ --delete --if-exists --topic public/shop/carts", &[]);
    let left = server.api().get("/topics").to_string();
    assert!(left.contains("lines") && !left.contains("carts"), "{left}");
}

fn records_and_groups(tools: &Tools) {
    tools.run("ConsoleProducer", "@ --topic lines", &[]);
    let all = "@ --topic lines --group readers --from-beginning --max-messages 3";
    tools.run("consumer.ConsoleConsumer", all, &["one two three"]);
    tools.run("GroupsCommand", "@ --list", &["readers Classic consumer"]);
    tools.run(
        "StreamsResetter",
        "@ --application-id readers --input-topics lines --to-offset 1",
        &["Done"],
    );
    tools.run(GROUPS, "@ --describe --group readers", &["readers lines 0 1 3 2"]);
    tools.run(GROUPS, "@ --delete-offsets --group readers --topic lines", &["lines 0 Successful"]);
    let trim =
        json!({"version": 1, "partitions": [{"topic": "lines", "partition": 0, "offset": 2}]});
    tools.write("trim.json", &trim.to_string());
    tools.run("DeleteRecordsCommand", "@ --offset-json-file trim.json", &["low_watermark: 2"]);
    tools.run("GetOffsetShell", "@ --topic lines --time earliest", &["lines:0:2"]);
}

fn share_groups(tools: &Tools) {
    tools.run("TopicCommand", "@ --create --topic jobs --partitions 1", &[]);
    tools.run("ConsoleProducer", "@ --topic jobs", &[]);
    tools.run(
        SHARES,
        "@ --reset-offsets --group workers --topic jobs --to-earliest --execute",
        &["workers jobs 0 0"],
    );
    let take = "@ --topic jobs --group workers --timeout-ms 60000 --max-messages 3";
    tools.run("consumer.ConsoleShareConsumer", take, &["one two three"]);
    tools.run(SHARES, "@ --describe --group workers", &["workers jobs 0 3 0"]);
    let ours = run("group").args(["describe", "workers", "--server", &tools.address]).output();
    let ours = ours.expect("the program can be run");
    assert!(String::from_utf8_lossy(&ours.stdout).contains("jobs"), "{ours:?}");
    tools.run(SHARES, "@ --delete-offsets --group workers --topic jobs", &["jobs Successful"]);
    tools.run(SHARES, "@ --delete --group workers", &["was successful"]);
}

fn loads(tools: &Tools) {
    let load = "@ --topic load --num-records 100 --record-size 100 --throughput -1 --transactional-id loader";
    tools.run("ProducerPerformance", load, &["100 records sent"]);
    tools.run(
        "ConsumerPerformance",
        "@ --topic load --num-records 100 --timeout 60000",
        &[", 100,"],
    );
    tools.run("TransactionsCommand", "@ list", &["loader", "CompleteCommit"]);
    tools.run("VerifiableProducer", "@ --topic numbers --max-messages 10", &[r#""acked":10"#]);
    let all = "@ --topic numbers --max-messages 10 --group-id checkers --group-protocol consumer";
    tools.run("VerifiableConsumer", all, &["records_consumed", r#""success":true"#]);
    let echo = "@ --topic echo --num-records 10 --producer-acks all --record-size 10";
    tools.run("EndToEndLatency", echo, &["Avg latency"]);
}

fn settings(tools: &Tools) {
    for (entity, setting, shown) in [
        ("--topic lines", "retention.ms=7200000", "retention.ms=7200000"),
        ("--client slow", "producer_byte_rate=1024", "producer_byte_rate=1024"),
        (
            "--user alice",
            "SCRAM-SHA-256=[iterations=8192,password=secret]",
            "SCRAM-SHA-256=iterations=8192",
        ),
    ] {
        tools.run(
            "ConfigCommand",
            &format!("@ {entity} --alter --add-config {setting}"),
            &["Completed"],
        );
        tools.run("ConfigCommand", &format!("@ {entity} --describe"), &[shown]);
    }
    tools.run(
        "AclCommand",
        "@ --add --allow-principal User:alice --operation Read --topic private",
        &[],
    );
    tools.run(
        "AclCommand",
        "@ --list",
        &["name=private", "principal=User:alice", "operation=READ"],
    );
    tools.run("ClientMetricsCommand", "@ --alter --name all --interval 2000", &[]);
    tools.run("ClientMetricsCommand", "@ --describe", &["interval.ms=2000"]);
}

fn cluster(tools: &Tools) {
    tools.run(
        "TopicCommand",
        "@ --describe --topic lines",
        &["Partition: 0 Leader: 1 Replicas: 1 Isr: 1"],
    );
    tools.run("ClusterTool", "list-endpoints @", &["1 127.0.0.1"]);
    tools.run("BrokerApiVersionsCommand", "@", &["Fetch(1): 4 to"]);
    tools.run("LogDirsCommand", "@ --describe --topic-list lines", &[r#""partition":"lines-0""#]);
    tools.run("FeatureCommand", "@ describe", &["Feature: metadata.version"]);
    tools.run("MetadataQuorumCommand", "@ describe --status", &["LeaderId: 1"]);
    let election = "@ --election-type preferred --topic lines --partition 0";
    tools.run("LeaderElectionCommand", election, &["Valid replica already elected"]);
    let plan =
        json!({"version": 1, "partitions": [{"topic": "lines", "partition": 0, "replicas": [1]}]});
    tools.write("plan.json", &plan.to_string());
    let execute = "@ --reassignment-json-file plan.json --execute --throttle 1000000";
    tools.run(REASSIGN, execute, &["Successfully started"]);
    tools.run(REASSIGN, "@ --reassignment-json-file plan.json --verify", &["lines-0 is completed"]);
}

struct Tools {
    java: Java,
    address: String,
}

impl Tools {
    /// Waits until there are four brokers, and these are the replicas in sync of the only partition, if there is one.
    fn await_in_sync(&self, wanted: &[i32]) {
        eventually("the replicas are in sync", || {
            let request = MetadataRequest::default().with_topics(None);
            let told = Connection::open(&self.address).ok()?.request(12, &request).ok()?;
            let partitions = told.topics.iter().flat_map(|topic| &topic.partitions);
            let in_sync: Vec<i32> =
                partitions.flat_map(|it| &it.isr_nodes).map(|id| id.0).collect();
            (told.brokers.len() == 4 && in_sync == wanted).then_some(())
        });
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.java.home().join(file), text).expect("the directory can be written to");
    }

    /// Runs a tool, which must succeed and print all that is `expected`, whatever its spacing. `@` names the server.
    fn run(&self, class: &str, arguments: &str, expected: &[&str]) {
        let arguments = arguments.replace('@', &format!("--bootstrap-server {}", self.address));
        let mut tool = self.java.program(&format!("org.apache.kafka.tools.{class}"));
        tool.args(arguments.split(' ')).current_dir(self.java.home());
        tool.stdin(File::open(self.java.home().join("input")).expect("it was written"));
        let output = tool.output().expect("java can be started");
        let [printed, complaints] =
            [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        let words = printed.split_whitespace().collect::<Vec<_>>().join(" ");
        let is_right = output.status.success() && expected.iter().all(|part| words.contains(part));
        assert!(
            is_right,
            "{class} {arguments}: {}, expected {expected:?}\n{printed}{complaints}",
            output.status
        );
    }
}
