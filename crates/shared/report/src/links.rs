//! Links as operators see and change them (docs/reference/links.md), and the trait by which the admin API asks.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Failure;

/// The settings of a link. An absent one stays as it is, and an empty text removes one. No response has the secrets.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LinkSettings {
    /// Some brokers of the source, as HOST:PORT. A new link needs them.
    #[schemars(length(min = 1, max = 100), inner(length(max = 300)))]
    pub source: Option<Vec<String>>,
    /// The user at the source.
    #[schemars(length(max = 512))]
    pub user: Option<String>,
    /// Its password.
    #[schemars(length(max = 4096), extend("writeOnly" = true))]
    pub password: Option<String>,
    /// How it logs in.
    pub mechanism: Option<LinkMechanism>,
    /// Where the mechanism `oauthbearer` gets its tokens. It is replaced as a whole.
    #[schemars(extend("writeOnly" = true))]
    pub oauth: Option<LinkOauth>,
    /// The certificates to trust, in PEM, or `system` for those of each node's system. With them the link uses TLS.
    #[schemars(length(max = 400_000))]
    pub tls_authorities: Option<String>,
    /// The link's own certificate, in PEM, if the source asks for one.
    #[schemars(length(max = 65_536), extend("writeOnly" = true))]
    pub tls_certificate: Option<String>,
    /// The key of that certificate, in PEM.
    #[schemars(length(max = 65_536), extend("writeOnly" = true))]
    pub tls_key: Option<String>,
    /// The URL of the source's schema registry. With it, schemas are copied.
    #[schemars(length(max = 2048), extend("writeOnly" = true))]
    pub registry_url: Option<String>,
    /// The user at that registry.
    #[schemars(length(max = 512))]
    pub registry_user: Option<String>,
    /// Its password.
    #[schemars(length(max = 4096), extend("writeOnly" = true))]
    pub registry_password: Option<String>,
    /// The certificates to trust for the registry, in PEM; by default those of the system.
    #[schemars(length(max = 400_000))]
    pub registry_tls_authorities: Option<String>,
    /// The names of the topics to copy, in which `*` stands for any text; by default all.
    #[schemars(length(min = 1, max = 1000), inner(length(min = 1, max = 249)))]
    pub topics: Option<Vec<String>>,
    /// Those that are left out, in the same form.
    #[schemars(length(max = 1000), inner(length(min = 1, max = 249)))]
    pub exclude: Option<Vec<String>>,
    /// The most that all nodes together fetch; 0, the default, for no limit.
    pub bytes_per_second: Option<u64>,
    /// Whether ACLs are copied; by default they are.
    pub copies_acls: Option<bool>,
}

/// How a link logs in to its source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum LinkMechanism {
    /// SCRAM-SHA-512, or else SCRAM-SHA-256.
    #[default]
    Scram,
    /// PLAIN, which sends the password itself.
    Plain,
    /// OAUTHBEARER. The user and the password are a client's id and secret at the token endpoint.
    Oauthbearer,
    /// IAM of Amazon MSK, with the AWS credentials of each node.
    AwsMskIam,
}

/// How a link gets OAuth tokens with client credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LinkOauth {
    /// The URL of the token endpoint.
    #[schemars(length(max = 2048))]
    pub token_url: String,
    /// The scope to ask for.
    #[schemars(length(max = 2048))]
    pub scope: String,
    /// SASL extensions for the brokers, each as NAME=VALUE.
    #[schemars(length(max = 16), inner(length(max = 1024)))]
    pub extensions: Vec<String>,
    /// The certificates to trust for the token endpoint, in PEM; by default those of the system.
    #[schemars(length(max = 65_536))]
    pub tls_authorities: String,
}

/// What a link would copy.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct LinkPlan {
    /// The id of the source's cluster.
    pub source_cluster_id: Option<String>,
    /// The topics that it chooses now.
    pub topics: Vec<PlannedTopic>,
    /// The groups that have offsets in them.
    pub groups: usize,
    /// The ACLs.
    pub acls: usize,
    /// The versions of schemas.
    pub schemas: usize,
    /// What keeps the link from being created, each with its remedy.
    pub problems: Vec<String>,
    /// What is not copied, or has no counterpart here.
    pub notes: Vec<String>,
}

/// A topic that a link would copy.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PlannedTopic {
    /// Its name.
    pub topic: String,
    /// Its partitions.
    pub partitions: u32,
    /// The offsets between their starts and their ends.
    pub records: u64,
}

/// A link.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LinkStatus {
    /// Its name.
    pub name: String,
    /// What it does.
    pub state: LinkState,
    /// The brokers that it asks first.
    pub source: Vec<String>,
    /// Its user there.
    pub user: Option<String>,
    /// Whether it uses TLS.
    pub has_tls: bool,
    /// The source's schema registry.
    pub registry_url: Option<String>,
    /// The topics that it chooses.
    pub chosen: Vec<String>,
    /// Those that it leaves out.
    pub excluded: Vec<String>,
    /// The limit on its rate.
    pub bytes_per_second: Option<u64>,
    /// Whether it copies ACLs.
    pub copies_acls: bool,
    /// How far the topics that it copies are behind.
    #[serde(flatten)]
    pub lag: LinkLag,
    /// How old the copy of the groups' offsets is, in milliseconds; null before the first.
    pub groups_lag_ms: Option<u64>,
    /// What is wrong now.
    pub faults: Vec<String>,
    /// What is not copied, differs, or has no counterpart here.
    pub notes: Vec<String>,
    /// Its topics. The list of all links leaves them out.
    pub topics: Vec<LinkTopic>,
    /// How many there are.
    pub topic_count: usize,
}

/// How far a copy is behind its source. After a switch: how far it was then.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LinkLag {
    /// The offsets that the source was last seen to have, and the copy lacks; null if that is not known for all partitions.
    pub lag_records: Option<u64>,
    /// The copy has all that the source had so many milliseconds ago. Until it has first caught up, this is the age of its
    /// last record.
    pub lag_ms: Option<u64>,
}

/// What a link does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LinkState {
    /// It copies.
    Copying,
    /// It only watches the lag.
    Paused,
    /// All its topics were switched, and it copies no new ones.
    Finished,
}

/// A topic of a link.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LinkTopic {
    /// Its name here.
    pub topic: String,
    /// What happens to it.
    pub state: LinkTopicState,
    /// The sum of its partitions' records, and the longest of their times.
    #[serde(flatten)]
    pub lag: LinkLag,
    /// When it was switched, in milliseconds since 1970.
    pub switched_ms: Option<i64>,
    /// The transactions that were open at its failover, and were aborted here. The source, or another partition, may have
    /// committed them.
    pub aborted: Vec<AbortedAtFailover>,
    /// Its partitions.
    pub partitions: Vec<LinkPartition>,
}

/// What happens to a topic of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LinkTopicState {
    /// It is a read-only copy.
    Copying,
    /// Its link is paused.
    Paused,
    /// A partition has stopped, and needs an operator.
    Stopped,
    /// A promotion or a failover has begun. If that has failed, repeat it.
    Switching,
    /// It takes writes, and had all records of the source then.
    Promoted,
    /// It takes writes, and may lack records of the source.
    FailedOver,
    /// It gets the records that the source has beyond a switch.
    Rescuing,
}

/// A partition of a link.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LinkPartition {
    /// Its index.
    pub partition: i32,
    /// The offset up to which it is copied; null if its leader does not respond.
    pub end: Option<i64>,
    /// Its end at the source, as last seen.
    pub source_end: Option<i64>,
    /// How far it is behind.
    #[serde(flatten)]
    pub lag: LinkLag,
    /// Why it has stopped, if it has.
    pub stopped: Option<LinkStop>,
    /// What keeps it from being copied or makes it differ, with the remedy.
    pub fault: Option<String>,
    /// The source has compacted records before they were copied, and the keys of both sides are being compared.
    #[serde(default)]
    pub is_unchecked: bool,
}

/// Why a partition is not copied any further.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LinkStop {
    /// The source has deleted records before they were copied.
    Trimmed,
    /// The source has lost or replaced records that were copied.
    Diverged,
    /// The source has no such topic any more.
    Deleted,
    /// The source has another topic of this name.
    Recreated,
    /// The source's records cannot be stored here.
    Unsupported,
}

/// A transaction that a failover has aborted in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AbortedAtFailover {
    /// The partition.
    pub partition: i32,
    /// Its producer.
    pub producer_id: i64,
    /// Its first record there.
    pub first_offset: i64,
}

/// The comparison of a partition with its source, as far as it has come.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LinkComparison {
    /// The topic. It is empty for a difference in settings, ACLs, positions or schemas.
    #[schemars(length(max = 249))]
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// The first offset that is not compared yet.
    pub next: i64,
    /// The offset at which the comparison ends; null before it has begun.
    pub until: Option<i64>,
    /// Records that both sides have alike.
    pub equal: u64,
    /// Records that compaction has removed on one side only.
    pub compacted: u64,
    /// Offsets that only the source has, from `until` on. A topic's last partition also counts the partitions that the copy lacks.
    pub not_copied: u64,
    /// The first difference.
    pub difference: Option<String>,
    /// Whether it has ended. Send the others again to continue.
    pub is_done: bool,
}

/// What an operator does to a link. Empty `topics` mean all.
pub enum LinkChange {
    /// Changes settings.
    Alter(Box<LinkSettings>),
    /// Stops copying for now.
    Pause,
    /// Goes on, also with partitions that have stopped.
    Resume {
        /// Whether those that the source has trimmed go on at its start.
        skips_trimmed: bool,
    },
    /// Copies all but the records now.
    Sync,
    /// Opens topics for writing, if nothing can be lost.
    Promote {
        /// Which.
        topics: Vec<String>,
        /// How long it waits for that.
        wait: Duration,
        /// It only checks.
        is_dry_run: bool,
    },
    /// Opens topics for writing as they are.
    Failover {
        /// Which.
        topics: Vec<String>,
        /// It only tells their lag.
        is_dry_run: bool,
    },
    /// Copies what the source has beyond a switch into topics of its own.
    Rescue,
}

/// Runs [`Links::answer`] on all nodes, this one too. Returns the reply of each, or why there is none. Blocks.
pub type AllNodes<'a> = &'a dyn Fn(&Value) -> Vec<(u32, Result<Value, NoReply>)>;

/// Why a node has given no reply.
pub struct NoReply {
    /// A sentence that names the node.
    pub why: String,
    /// The node itself is down, and not something that it needs.
    pub is_down: bool,
}

/// The links of a node, as the admin API sees them. Every method but `warnings` blocks, and fails as its [`Failure`] says.
#[expect(clippy::missing_errors_doc, reason = "the trait says it once")]
pub trait Links: Send + Sync {
    /// Replies to another node.
    fn answer(&self, call: Value) -> Result<Value, Failure>;

    /// Each lasting fault on this node.
    fn warnings(&self) -> Vec<thetis_types::Fault>;

    /// All links, or one with its topics.
    fn status(&self, nodes: AllNodes<'_>, name: Option<&str>) -> Result<Vec<LinkStatus>, Failure>;

    /// Plans a link, and creates it unless that finds problems or `is_dry_run`.
    fn create(
        &self,
        nodes: AllNodes<'_>,
        name: &str,
        settings: LinkSettings,
        is_dry_run: bool,
    ) -> Result<LinkPlan, Failure>;

    /// Changes a link. Returns it as it is then.
    fn change(
        &self,
        nodes: AllNodes<'_>,
        name: &str,
        change: LinkChange,
    ) -> Result<LinkStatus, Failure>;

    /// Compares these partitions, or else all, for a few seconds.
    fn verify(
        &self,
        nodes: AllNodes<'_>,
        name: &str,
        partitions: Vec<LinkComparison>,
    ) -> Result<Vec<LinkComparison>, Failure>;

    /// Deletes a link that has no copies left. Unless `is_forced`, the source must have no records that are known to be lacking.
    fn delete(
        &self,
        nodes: AllNodes<'_>,
        name: &str,
        is_dry_run: bool,
        is_forced: bool,
    ) -> Result<(), Failure>;
}
