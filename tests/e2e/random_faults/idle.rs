//! Records, Pulsar subscriptions and Kafka groups that no client uses. They expire only after the run, so all must stay. The
//! client programs could not tell: nothing expires while it has a consumer.

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest, OffsetFetchRequest, TopicName};
use serde_json::{Value, json};
use thetis_e2e::builder::Listener::PulsarHttp;
use thetis_e2e::wait::eventually;
use thetis_e2e::wire::batch::Producer;
use thetis_e2e::wire::code;
use thetis_e2e::wire::requests::FetchLimits;

use super::nodes::{RETENTION_MINUTES, Supervisor, send_to_any};
use super::raw;

const TOPIC: &str = "idle";
const NAMESPACE: &str = "/admin/v2/namespaces/public/default";
/// The version of OffsetCommit and OffsetFetch.
const VERSION: i16 = 5;
const COMMITTED_OFFSET: i64 = 1;

/// What was acknowledged.
pub(super) struct Idle {
    bootstrap: String,
    webs: Vec<String>,
    /// The end offset of each partition.
    ends: Vec<i64>,
    /// Each with its partition. Its backlog is that whole partition.
    subscriptions: Vec<(i32, String)>,
    groups: Vec<GroupId>,
    rounds: usize,
}

fn path_of(partition: i32) -> String {
    format!("/admin/v2/persistent/public/default/{TOPIC}-partition-{partition}")
}

impl Idle {
    pub(super) fn create(nodes: &Supervisor) -> Idle {
        let webs = nodes.cluster.addresses(PulsarHttp);
        for (policy, value) in [
            ("subscriptionExpirationTime", RETENTION_MINUTES),
            ("messageTTL", 60 * RETENTION_MINUTES),
        ] {
            let path = format!("{NAMESPACE}/{policy}");
            eventually("the policy is set", || send_to_any(&webs, "POST", &path, &json!(value)));
        }
        let settings = json!({ "message.timestamp.type": "LogAppendTime" });
        nodes.create_topic(TOPIC, nodes.count(), &settings);
        let mut idle = Idle {
            bootstrap: nodes.cluster.bootstrap(),
            webs,
            ends: vec![0; nodes.count()],
            subscriptions: Vec::new(),
            groups: Vec::new(),
            rounds: 0,
        };
        eventually("the idle topic has records, subscriptions and groups", || idle.add());
        idle
    }

    /// Tries to add a record, a subscription and a group for each partition, so that these get the leaders' present time.
    /// Returns whether all were acknowledged.
    pub(super) fn add(&mut self) -> bool {
        self.rounds += 1;
        let earliest = json!({ "ledgerId": -1, "entryId": -1 });
        let mut has_all = true;
        for (partition, index) in (0..).zip(0..self.ends.len()) {
            let batch = raw::batch_of(b"idle", Producer::ANONYMOUS);
            match raw::produce(&self.bootstrap, TOPIC, partition, &batch) {
                Some(it) if it.code == code::NONE => self.ends[index] = it.base_offset + 1,
                _ => has_all = false,
            }
            let name = format!("idle-{}-{partition}", self.rounds);
            let group = GroupId(name.clone().into());
            match self.commit(&group) {
                Some(()) => self.groups.push(group),
                None => has_all = false,
            }
            let path = format!("{}/subscription/{name}", path_of(partition));
            match send_to_any(&self.webs, "PUT", &path, &earliest) {
                Ok(_) => self.subscriptions.push((partition, name)),
                Err(_) => has_all = false,
            }
        }
        has_all
    }

    /// Whether a group can commit its offset again.
    pub(super) fn can_commit(&self) -> bool {
        self.commit(&self.groups[0]).is_some()
    }

    fn commit(&self, group: &GroupId) -> Option<()> {
        let offset =
            OffsetCommitRequestPartition::default().with_committed_offset(COMMITTED_OFFSET);
        let topic = OffsetCommitRequestTopic::default()
            .with_name(TopicName(TOPIC.into()))
            .with_partitions(vec![offset]);
        let request =
            OffsetCommitRequest::default().with_group_id(group.clone()).with_topics(vec![topic]);
        raw::ask_any(&self.bootstrap, |connection| {
            let response = connection.request(VERSION, &request).ok()?;
            (response.topics[0].partitions[0].error_code == code::NONE).then_some(())
        })
    }

    /// Fails the test if something is gone. The error names what is not served now.
    pub(super) fn check(&self) -> Result<(), String> {
        for (partition, end) in (0..).zip(&self.ends) {
            self.check_records(partition, *end).ok_or(format!("{TOPIC}/{partition}"))?;
            let path = format!("{}/stats", path_of(partition));
            let stats = send_to_any(&self.webs, "GET", &path, &Value::Null)?;
            for (_, name) in self.subscriptions.iter().filter(|(of, _)| *of == partition) {
                let backlog = stats["subscriptions"][name]["msgBacklog"].as_i64();
                assert!(
                    backlog >= Some(*end),
                    "subscription {name} has {backlog:?} of {end} records"
                );
            }
        }
        self.groups.iter().try_for_each(|it| self.check_group(it).ok_or(format!("group {it:?}")))
    }

    fn check_records(&self, partition: i32, end: i64) -> Option<()> {
        let fetched = raw::ask_any(&self.bootstrap, |connection| {
            let fetched = connection.fetch(TOPIC, &[(partition, 0)], FetchLimits::NOW).ok()?.pop();
            fetched.filter(|it| matches!(it.code, code::NONE | code::OFFSET_OUT_OF_RANGE))
        })?;
        let has_all = fetched.code == code::NONE && fetched.high_watermark >= end;
        assert!(has_all, "{TOPIC}/{partition} has lost some of {end} records: {fetched:?}");
        fetched.batches.first().map(drop)
    }

    fn check_group(&self, group: &GroupId) -> Option<()> {
        let request = OffsetFetchRequest::default().with_group_id(group.clone()).with_topics(None);
        let response = raw::ask_any(&self.bootstrap, |connection| {
            connection.request(VERSION, &request).ok().filter(|it| it.error_code == code::NONE)
        })?;
        let offset = response.topics.first().map(|it| it.partitions[0].committed_offset);
        assert_eq!(offset, Some(COMMITTED_OFFSET), "group {group:?} has lost its offset");
        Some(())
    }
}
