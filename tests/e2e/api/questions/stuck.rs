//! Why is this group stuck, and which transaction hangs? One cluster serves both, so that their waits overlap.

use thetis_e2e::wait::eventually;

use crate::api::readers::{Scene, assert_refused};

#[test]
#[ignore = "ci: browser, nightly"]
fn the_member_and_the_transaction_that_others_wait_for_are_named() {
    let topics = [("payments", 1), ("refunds", 2), ("orders", 3), ("jobs", 1), ("mails", 1)];
    let mut scene = Scene::start(&topics, false);
    let pulsar = leave_transactions_open(&mut scene);
    stall_groups(&mut scene);
    stall_subscriptions(&mut scene);

    // From here on with the times that an operator gets by default.
    let hanging = [
        "crashed-payer kafka open, hanging",
        "payments 3 group ledger, subscription fraud of payments",
        &format!("{pulsar} pulsar open, hanging"),
        "refunds 1 group returns",
    ];
    scene.await_output("transaction list --hanging", &hanging);
    scene.console_shows("#/transactions", &["crashed-payer", &pulsar, "ledger"]);
    let reasons = [
        "payments/0 is held back by kafka transaction crashed-payer",
        &format!("refunds/1 is held back by pulsar transaction {pulsar}"),
        "(frozen-classic at 127.0.0.1) to join again",
        "(frozen-consumer at 127.0.0.1) to give up partitions",
    ];
    scene.await_output("reader list --stuck", &reasons);
    scene.console_shows("#/readers", &reasons);
    abort(&mut scene, &pulsar);
}

/// The transaction of each protocol holds back a reader of the other. Returns the id of Pulsar's.
fn leave_transactions_open(scene: &mut Scene) -> String {
    // The marker of the first lies between the group's offset and the second. The third is behind the culprit.
    scene.step("begin_kafka earlier payments, commit_kafka earlier");
    scene.step(
        "join booker ledger payments classic, read booker 1, begin_kafka crashed-payer payments",
    );
    scene.step("produce payments 1 1, begin_kafka later payments, produce refunds 2 1");
    let pulsar = scene.step("begin_pulsar refunds-partition-1");
    scene.step("join packer returns refunds consumer");
    scene.step("subscribe checker fraud payments 10, read packer 2, receive checker 1");
    pulsar
}

fn stall_groups(scene: &mut Scene) {
    scene.step("produce orders 3 2");
    for protocol in ["classic", "consumer"] {
        let member = format!("frozen-{protocol}");
        scene.step(&format!("join {member} {protocol} orders {protocol}, read {member} 1"));
        let describe = format!("reader describe {protocol} --stuck-after 0s");
        scene.await_output(
            &describe,
            &["stuck: offset 1 of orders/", &format!("({member} at 127.0.0.1) to commit")],
        );
        scene.step(&format!("join new-{protocol} {protocol} orders {protocol}"));
    }
    eventually("none has been stuck for an hour", || {
        let page = scene.api.get("/readers?stuck=true&stuck_after_ms=3600000");
        page["total"] == 0 && page["unanswered"][0].is_null()
    });
}

fn stall_subscriptions(scene: &mut Scene) {
    scene.step("publish feeder jobs 6, subscribe sleeper slow jobs 2");
    scene.step("subscribe picky gap jobs 10, receive picky 6 2");
    scene.step("subscribe leaver left orders 10, close leaver");
    scene.step("limit_unacked mails 2, publish sender mails 6, subscribe hoarder full mails 10");
    for (name, reason, words) in [
        ("slow", "no_permits", "sleeper"),
        ("gap", "not_committing", "offset 2 of jobs/0"),
        ("left", "no_members", "no consumer"),
        ("full", "unacked_limit", "messages of hoarder"),
    ] {
        scene.await_output(
            &format!("subscription describe {name} --stuck-after 0s --json"),
            &[reason, words],
        );
    }
    scene.await_metric(
        r#"thetis_subscription_backlog_records{topic="orders",subscription="left"}"#,
        6.0,
    );
}

fn abort(scene: &mut Scene, pulsar: &str) {
    let later =
        scene.await_output("transaction describe later", &["holds back 1 record", "payments 0 4"]);
    assert!(!later.contains("waiting"), "{later}");
    scene.await_metric(r#"thetis_transactions_open{protocol="kafka"}"#, 2.0);
    scene.await_metric(r#"thetis_transactions_open{protocol="pulsar"}"#, 1.0);
    let age = r#"thetis_transaction_oldest_age_seconds{protocol="kafka"}"#;
    eventually("the age is measured", || scene.nodes.iter().any(|it| it.metric(age) >= 10.0));

    scene.command("transaction abort later --dry-run");
    let earlier = "POST /transactions/kafka/later/abort?started_ms=1";
    assert_refused(&scene.api, earlier, None, 404, "no transaction");
    assert_eq!(scene.step("commit_kafka later"), "ok");
    scene.command("transaction abort crashed-payer");
    scene.command(&format!("transaction abort {pulsar}"));
    assert_ne!(scene.step("commit_kafka crashed-payer"), "ok");
    assert_ne!(scene.step(&format!("commit_pulsar {pulsar}")), "ok");
    assert_eq!(scene.step("read booker 2"), "0 later");
    assert_eq!(scene.step("receive checker 2"), "0 later");
    assert_eq!(scene.step("produce refunds 2 1, read packer 2"), "0 0");

    scene.await_output("transaction list", &["no transaction is open"]);
    // The two markers at the end are lag, but nothing to commit.
    scene.await_output("reader describe ledger --stuck-after 0s", &["lag 2 TOPIC"]);
    scene.await_metric(age, 0.0);
    scene.await_metric(r#"thetis_transactions_open{protocol="pulsar"}"#, 0.0);
}
