//! How a protocol's state gets to a second site (docs/design/links.md).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::{HookError, Topic, TopicId};

thetis_types::named_enum! {
    /// A part of what a protocol keeps for a topic beside its records.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum SitePart {
        /// What is kept under the topic's name. It is imported before the topic or a new partition exists.
        Policies = "thetis.site.policies",
        /// What the topic's records need to be decoded.
        Schemas = "thetis.site.schemas",
        /// An object with a field for each partition that the node leads, named by its index.
        Subscriptions = "thetis.site.subscriptions",
        /// Sentences about what those partitions have that no link copies.
        Remarks = "thetis.site.remarks",
    }
    /// The name by which another site asks for it.
    pub fn key;
}

/// [`SitePart::Policies`].
#[derive(Serialize, Deserialize)]
pub struct SitePolicies {
    /// Those of the topic's tenant.
    pub tenant: Option<Map<String, Value>>,
    /// Those of its namespace.
    pub namespace: Option<Map<String, Value>>,
    /// Its own, with the ledgers of its message ids.
    pub topic: Map<String, Value>,
}

/// A protocol whose state a second site needs (docs/formats/links.md). It reads and writes; the link decides. A *space* is a
/// tenant, or a namespace as `TENANT/NAMESPACE`. Each function that can fail blocks, and can be repeated.
#[expect(clippy::missing_errors_doc, reason = "the trait says it once")]
pub trait SiteState: Send + Sync {
    /// A part as it is now; null if the protocol does not see the topic.
    fn export(&self, topic: &Topic, part: SitePart) -> Result<Value, HookError>;

    /// The policies of all spaces.
    fn spaces(&self) -> Result<BTreeMap<String, Map<String, Value>>, HookError>;

    /// The namespace of a topic.
    fn namespace_of(&self, topic: &str) -> Option<String>;

    /// Whether this policy of a namespace decides what its topics keep, or where.
    fn decides_what_is_kept(&self, policy: &str) -> bool;

    /// Sets or removes policies of a space, which is created if need be.
    fn set_policies(
        &self,
        space: &str,
        changes: &[(&str, Option<&Value>)],
    ) -> Result<(), HookError>;

    /// Gives a copy its source's policies, and those by which it keeps as much although its namespace differs here. With
    /// `keeps_backlog`, its retention spares unacknowledged records. Returns whether it had others; only looks unless it `writes`.
    /// `copy` is `None` before it is created. One that was deleted gets nothing, or the next topic of its name would.
    fn import_policies(
        &self,
        name: &str,
        copy: Option<TopicId>,
        theirs: &SitePolicies,
        keeps_backlog: bool,
        writes: bool,
    ) -> Result<bool, HookError>;

    /// Takes over [`SitePart::Schemas`] for a copy. If that `may_be_stale`, a copy that has more keeps it.
    fn import_schemas(
        &self,
        topic: &Topic,
        theirs: &Value,
        may_be_stale: bool,
    ) -> Result<(), HookError>;

    /// Creates, changes or deletes a subscription of a partition. False if it has consumers, and stays as it is.
    fn set_subscription(
        &self,
        topic: &Topic,
        index: u32,
        name: &str,
        to: Option<&Value>,
    ) -> Result<bool, HookError>;
}
