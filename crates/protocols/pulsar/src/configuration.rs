//! Pulsar's dynamic broker configuration, and what it decides together with the policies that override it. It is one record
//! in metadata that is read at each use, so a change holds on all nodes at once. Nothing here runs for each message.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::Arc;

use serde_json::Value;

use crate::error::Refused;
use crate::names::TopicName;
use crate::policies::form::{COUNT, Form, INTEGER};
use crate::policies::table::{DELETE_MODES, SUBSCRIPTION_TYPES, TOPIC_TYPES};
use crate::policies::{Kind, PolicyStore, is_confirmed};
use crate::wire::SubscriptionType;

/// The name of the record.
pub(crate) const RECORD: &str = "configuration";

/// The setting that deletes inactive topics. Earlier releases ignored it, so it counts only if this release set it.
pub(crate) const DELETES_INACTIVE: &str = "brokerDeleteInactiveTopicsEnabled";

/// The setting with which consumers pass damaged records.
pub(crate) const SKIPS_DAMAGE: &str = "autoSkipNonRecoverableData";

/// Set by a node when damage that may have destroyed subscriptions can no longer be seen in its cursor log. Deleted by the operator.
pub(crate) const LOST_SUBSCRIPTIONS: &str = "thetisSubscriptionsMayBeLost";

/// The dynamic settings about rates, with their defaults.
pub(crate) const RATE_SETTINGS: [(&str, &str); 15] = [
    ("brokerPublisherThrottlingMaxByteRate", "0"),
    ("brokerPublisherThrottlingMaxMessageRate", "0"),
    ("dispatchThrottlingOnBatchMessageEnabled", "false"),
    ("dispatchThrottlingOnNonBacklogConsumerEnabled", "true"),
    ("dispatchThrottlingRateInByte", "0"),
    ("dispatchThrottlingRateInMsg", "0"),
    ("dispatchThrottlingRatePerSubscriptionInByte", "0"),
    ("dispatchThrottlingRatePerSubscriptionInMsg", "0"),
    ("dispatchThrottlingRatePerTopicInByte", "0"),
    ("dispatchThrottlingRatePerTopicInMsg", "0"),
    ("dispatchThrottlingRateRelativeToPublishRate", "false"),
    ("maxPublishRatePerTopicInBytes", "0"),
    ("maxPublishRatePerTopicInMessages", "0"),
    ("subscribeRatePeriodPerConsumerInSecond", "30"),
    ("subscribeThrottlingRatePerConsumer", "0"),
];

/// The settings that Apache Pulsar 4.2 can change while it runs, each with the word for the values that it takes.
fn rows() -> impl Iterator<Item = (&'static str, &'static str)> {
    let lines = include_str!("configuration-names.txt").lines();
    lines.filter(|line| !line.starts_with('#')).filter_map(|line| {
        let mut words = line.split(' ');
        words.next().zip(words.next())
    })
}

/// Their names.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    rows().map(|(name, _)| name)
}

/// Says why a setting cannot have a value.
pub(crate) fn check(name: &str, text: &str) -> Result<(), String> {
    let takes = rows().find(|row| row.0 == name).map(|(_, takes)| takes);
    let takes = takes.ok_or_else(|| format!("{name} is not a dynamic setting"))?;
    if let Some(only) = takes.strip_prefix("only-") {
        return match text.trim().eq_ignore_ascii_case(only) {
            true => Ok(()),
            false => Err(format!("{name} cannot be {text:?}: Thetis supports only {only}")),
        };
    }
    let form = match takes {
        "flag" => Form::Flag,
        "count" => COUNT,
        "integer" => INTEGER,
        "number" => Form::Decimal,
        "text" => Form::Text,
        "topic-type" => Form::OneOf(TOPIC_TYPES),
        "delete-mode" => Form::OneOf(DELETE_MODES),
        "subscription-types" => {
            return Form::SomeOf(SUBSCRIPTION_TYPES)
                .check(name, &text.split(',').collect())
                .map(drop);
        }
        _ if name == "superUserRoles" => {
            Form::Unsupported("super-users are the same for all protocols; set access.super_users")
        }
        _ => Form::Unsupported(
            "Thetis does not have that feature; see docs/protocols/pulsar-admin.md",
        ),
    };
    form.check(name, &text.into()).map(drop)
}

/// The settings that have an effect, with their values.
pub(crate) struct Configuration(pub(crate) BTreeMap<&'static str, String>);

impl Configuration {
    pub(crate) fn get<T: FromStr + Default>(&self, name: &str) -> T {
        self.0.get(name).and_then(|it| it.parse().ok()).unwrap_or_default()
    }

    /// Refuses a count above the limit of this name. A limit of 0 is none.
    pub(crate) fn check_limit(
        &self,
        name: &str,
        count: impl FnOnce() -> usize,
    ) -> Result<(), Refused> {
        match self.get::<usize>(name) {
            max if max > 0 && count() > max => {
                Err(Refused::not_allowed(format!("{name} is {max}")))
            }
            _ => Ok(()),
        }
    }

    /// Ignores a value of the wrong type, which an earlier release may have stored.
    fn set(&mut self, name: &str, said: &Value) {
        let text = match said {
            Value::String(text) => text.trim().to_lowercase(),
            Value::Array(all) if !all.is_empty() => {
                Vec::from_iter(all.iter().filter_map(Value::as_str)).join(",").to_lowercase()
            }
            Value::Bool(_) | Value::Number(_) => said.to_string(),
            _ => return,
        };
        // A list with an unknown type still turns off the types that it does not name.
        let suits = || name == "subscriptionTypesEnabled" || check(name, &text).is_ok();
        if let Some(value) = self.0.get_mut(name).filter(|_| suits()) {
            *value = text;
        }
    }

    /// Refuses a type of subscription that is turned off.
    pub(crate) fn check_type(&self, kind: SubscriptionType) -> Result<(), Refused> {
        let enabled: String = self.get("subscriptionTypesEnabled");
        if enabled.split(',').any(|it| it.trim().eq_ignore_ascii_case(kind.name()))
            && (kind != SubscriptionType::KeyShared || self.get("subscriptionKeySharedEnable"))
        {
            return Ok(());
        }
        let message = format!("subscriptions of the type {} are turned off", kind.name());
        Err(Refused::not_allowed(message))
    }

    /// The partitions of a topic that is created on first use.
    pub(crate) fn partitions(&self, name: &TopicName) -> Option<u32> {
        let is_partitioned = self.get::<String>("allowAutoTopicCreationType") == "partitioned"
            && name.partition().is_none();
        is_partitioned.then(|| self.get::<u32>("defaultNumPartitions").max(1))
    }
}

/// Reads the configuration that holds for the cluster or for a topic.
#[derive(Clone)]
pub(crate) struct Configurations {
    pub(crate) policies: Arc<PolicyStore>,
    /// The node's setting, which holds unless an administrator has said otherwise.
    pub(crate) auto_create_topics: bool,
}

impl Configurations {
    /// The configuration of the cluster. Blocks.
    pub(crate) fn of_cluster(&self) -> Result<Configuration, Refused> {
        let defaults = [
            ("allowAutoSubscriptionCreation", "true"),
            ("allowAutoTopicCreation", &self.auto_create_topics.to_string()),
            ("allowAutoTopicCreationType", "non-partitioned"),
            (SKIPS_DAMAGE, "false"),
            (DELETES_INACTIVE, "false"),
            ("brokerDeleteInactiveTopicsMaxInactiveDurationSeconds", "60"),
            ("brokerDeleteInactiveTopicsMode", DELETE_MODES[0]),
            ("defaultNumPartitions", "1"),
            ("forceDeleteNamespaceAllowed", "false"),
            ("forceDeleteTenantAllowed", "false"),
            ("isAllowAutoUpdateSchemaEnabled", "true"),
            ("maxNamespacesPerTenant", "0"),
            ("maxNumPartitionsPerPartitionedTopic", "0"),
            ("maxTenants", "0"),
            ("maxTopicsPerNamespace", "0"),
            ("subscriptionKeySharedEnable", "true"),
            ("subscriptionTypesEnabled", "Exclusive,Shared,Failover,Key_Shared"),
        ];
        let mut all = Configuration(defaults.map(|(name, it)| (name, it.to_owned())).into());
        all.0.extend(RATE_SETTINGS.map(|(name, it)| (name, it.to_owned())));
        let stored = self.policies.get(Kind::Broker, RECORD)?.unwrap_or_default();
        for (name, value) in &stored {
            if name != DELETES_INACTIVE || is_confirmed(&stored, name) {
                all.set(name, value);
            }
        }
        Ok(all)
    }

    /// Sets [`LOST_SUBSCRIPTIONS`], unless the operator accepts such losses. Blocks.
    pub(crate) fn note_lost_subscriptions(&self) -> Result<(), Refused> {
        if self.of_cluster()?.get(SKIPS_DAMAGE) {
            return Ok(());
        }
        self.policies.change(Kind::Broker, RECORD, |all| {
            all.insert(LOST_SUBSCRIPTIONS.to_owned(), "true".into());
        })
    }

    /// Whether [`LOST_SUBSCRIPTIONS`] is set. Blocks.
    pub(crate) fn has_lost_subscriptions(&self) -> Result<bool, Refused> {
        let stored = self.policies.get(Kind::Broker, RECORD)?;
        Ok(stored.is_some_and(|it| it.contains_key(LOST_SUBSCRIPTIONS)))
    }

    /// The same under the policies of a topic and its namespace. Blocks.
    pub(crate) fn of(&self, topic: &TopicName) -> Result<Configuration, Refused> {
        let (mut all, policies) =
            (self.of_cluster()?, Value::Object(self.policies.applied(topic)?));
        for (name, policy) in [
            (
                "allowAutoSubscriptionCreation",
                "/autoSubscriptionCreation/allowAutoSubscriptionCreation",
            ),
            ("allowAutoTopicCreation", "/autoTopicCreation/allowAutoTopicCreation"),
            ("allowAutoTopicCreationType", "/autoTopicCreation/topicType"),
            ("defaultNumPartitions", "/autoTopicCreation/defaultNumPartitions"),
            ("isAllowAutoUpdateSchemaEnabled", "/isAllowAutoUpdateSchema"),
            ("maxTopicsPerNamespace", "/maxTopicsPerNamespace"),
            ("subscriptionTypesEnabled", "/subscriptionTypesEnabled"),
        ] {
            all.set(name, policies.pointer(policy).unwrap_or(&Value::Null));
        }
        Ok(all)
    }

    /// Refuses a topic of so many partitions if it would exceed a limit. Concurrent requests can together exceed one.
    pub(crate) fn check_room(&self, name: &TopicName, partitions: u32) -> Result<(), Refused> {
        let (limits, partitions) = (self.of(name)?, partitions as usize);
        limits.check_limit("maxNumPartitionsPerPartitionedTopic", || partitions)?;
        let others =
            || self.policies.topics.names(|it| it.namespace == name.namespace && it != name).len();
        limits.check_limit("maxTopicsPerNamespace", || others() + partitions)
    }
}
