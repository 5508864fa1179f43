//! Pulsar's tenants and namespaces, as a state file sees them. A space is named `TENANT` or `TENANT/NAMESPACE`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::Failure;

/// The policies of a namespace, by their stored names.
pub type SpacePolicies = BTreeMap<String, Value>;

/// Reads and changes spaces. Checks no rights. Every method may block.
#[expect(clippy::missing_errors_doc, reason = "a `Failure` says what is wrong")]
pub trait Spaces: Send + Sync {
    /// All of them, with the policies that could be set again.
    fn all(&self) -> Result<BTreeMap<String, SpacePolicies>, Failure>;

    /// Those of each topic that has some which could be set again, and are not among its settings.
    fn topic_policies(&self) -> Result<BTreeMap<String, SpacePolicies>, Failure>;

    /// What a topic would store for this value of a policy.
    fn check_topic_policy(
        &self,
        topic: &str,
        name: &str,
        value: &Value,
    ) -> Result<SpacePolicies, Failure>;

    /// Sets or removes checked policies of a topic.
    fn change_topic(
        &self,
        topic: &str,
        policies: &[(String, Option<Value>)],
    ) -> Result<(), Failure>;

    /// The policies that [`Spaces::all`] and [`Spaces::topic_policies`] leave out, in words.
    fn other_policies(&self) -> Result<Vec<String>, Failure>;

    /// The topics whose own retention spares their backlog.
    fn topics_keeping_backlog(&self) -> Result<BTreeSet<String>, Failure>;

    /// Makes a topic one of those.
    fn keep_backlog(&self, topic: &str) -> Result<(), Failure>;

    /// Refuses a name that no new space can have.
    fn check_name(&self, space: &str) -> Result<(), Failure>;

    /// What a namespace would store for this value of a policy.
    fn check_policy(&self, name: &str, value: &Value) -> Result<SpacePolicies, Failure>;

    /// Creates a space unless it exists, and sets or removes checked policies.
    fn change(&self, space: &str, policies: &[(String, Option<Value>)]) -> Result<(), Failure>;

    /// Deletes a space if it is empty. Its ACLs stay.
    fn delete(&self, space: &str) -> Result<(), Failure>;
}
