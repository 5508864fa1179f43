//! Who loses records, why is the disk not freed, and who fails at the same record again and again? One cluster serves all three.

use serde_json::{Value, json};
use thetis_e2e::server::Stop;
use thetis_e2e::wire::batch::now_ms;

use crate::api::readers::Scene;

const HOUR_MS: i64 = 3_600_000;

#[test]
#[ignore = "ci: browser"]
fn lost_records_kept_records_and_crashes_are_told_at_every_node() {
    let names = ["orders", "mails", "fresh", "kept", "early", "keyed", "jobs"];
    let mut scene = Scene::start(&names.map(|it| (it, 1)), false);
    losses(&mut scene);
    holds(&mut scene);
    crashes(&mut scene);

    scene.command("cluster move orders/0 --to 3");
    scene.nodes[2].stop(Stop::Kill);
    scene.await_outputs("reader describe billing", &["losing: 7 unread records were deleted"]);
}

fn set(scene: &Scene, topic: &str, settings: &Value) {
    scene.api.ok("PATCH", &format!("/topics/{topic}"), Some(&json!({ "settings": settings })));
}

/// Appends a batch of one record, which is so many milliseconds old.
fn append(scene: &Scene, topic: &str, age_ms: i64) {
    let records = json!({ "records": [{ "value": "x", "timestamp_ms": now_ms() - age_ms }] });
    scene.api.ok("POST", &format!("/topics/{topic}/records"), Some(&records));
}

fn losses(scene: &mut Scene) {
    scene.step("produce orders 1 2, share workers orders 2, join clerk billing orders classic");
    scene.step("read clerk 2, produce orders 1 8, read clerk 1, close clerk");
    scene.step("subscribe auditor audit orders 10, receive auditor 4, close auditor");
    assert_eq!(scene.text("CURSOR orders mirror 1"), "OK 1");
    assert_eq!(scene.text("CURSOR orders punctual 10"), "OK 10");
    scene.step("subscribe sleeper outbox mails 10, close sleeper, produce mails 1 5");
    scene.await_output("reader list --losing", &["no readers that lose records"]);

    set(scene, "orders", &json!({ "retention.ms": "60000" }));
    scene.step("limit_age mails 60");
    for (kind, name, records, cause) in [
        ("group", "billing", 7, "retention deleted the last of them from orders"),
        ("share_group", "workers", 8, "retention deleted the last of them from orders"),
        ("cursor", "mirror", 9, "retention deleted the last of them from orders"),
        ("", "audit", 6, "retention deleted the last of them from orders"),
        ("", "outbox", 5, "the message TTL deleted the last of them from mails"),
    ] {
        let lost = format!("losing: {records} unread records were deleted");
        scene.await_outputs(&format!("reader describe {name}"), &[&lost, cause]);
        scene.await_output("events unread", &["unread records were deleted", name]);
        let (kind, records) = if kind.is_empty() { ("subscription", 11) } else { (kind, records) };
        scene.await_metric(
            &format!("thetis_reader_lost_records_total{{kind=\"{kind}\"}}"),
            records.into(),
        );
    }

    set(scene, "fresh", &json!({ "retention.ms": (10 * HOUR_MS).to_string() }));
    [9, 8, 1].into_iter().for_each(|hours| append(scene, "fresh", hours * HOUR_MS));
    assert_eq!(scene.text("CURSOR fresh late 0"), "OK 0");
    assert_eq!(scene.text("CURSOR fresh safe 2"), "OK 2");
    let soon = "2 unread records will be deleted soon";
    scene.await_outputs("reader list --losing", &["late", soon, "billing"]);
    let listed = scene.await_output("reader list --losing", &[soon]);
    assert!(!listed.contains("punctual") && !listed.contains("safe"), "{listed}");
    scene.console_shows("#/readers?losing=true", &[soon, "7 unread records were deleted"]);
}

fn holds(scene: &mut Scene) {
    // The records are older than the default retention, and Pulsar has not created the topic.
    scene.step("subscribe absent keeper kept 10, close absent, produce kept 1 3");
    set(scene, "kept", &json!({ "retention.ms": null }));
    scene.command("cluster move kept/0 --to 2");
    scene.command("cluster move kept/0 --to 3");

    set(scene, "early", &json!({ "message.timestamp.after.max.ms": i64::MAX.to_string() }));
    [-100, 2].into_iter().for_each(|hours| append(scene, "early", hours * HOUR_MS));
    set(scene, "early", &json!({ "retention.ms": HOUR_MS.to_string() }));

    set(scene, "keyed", &json!({ "cleanup.policy": "compact" }));
    scene.step("begin_kafka forgetful keyed");

    let holds = [
        r#"kept/0: the subscription "keeper" has not acknowledged offset 0"#,
        "early/0: offset 0 has a timestamp in the future",
        r#"keyed/0: the kafka transaction "forgetful" is open at offset 0"#,
    ];
    scene.await_outputs("gc --dry-run", &holds);
    assert_eq!(scene.step("subscribe back keeper kept 10, receive back 3"), "0 1 2");
}

fn crashes(scene: &mut Scene) {
    scene.step("produce jobs 1 3, join once mailer jobs classic, read once 1, close once");
    for _ in 0..3 {
        scene.step("crash mailer jobs, crash newcomer jobs");
    }
    let reasons = [
        "its consumers have begun at offset 1 of jobs/0 again and again",
        "its consumers start again and again, and it has never committed",
    ];
    scene.await_outputs("reader list --stuck --stuck-after 0s", &reasons);
    scene.step("join idle silent jobs classic");
    scene.await_outputs(
        "reader describe silent --stuck-after 0s",
        &["lag 3", "has never committed"],
    );
}
