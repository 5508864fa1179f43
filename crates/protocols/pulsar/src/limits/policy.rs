//! Which limits hold for a topic: those of its policies, else those of its namespace, else the dynamic settings. As in
//! Pulsar, a policy without a positive number is passed over.

use std::collections::HashMap;
use std::time::Duration;

use serde_json::Value;

use crate::configuration::Configuration;
use crate::policies::{Policies, number};
use crate::rates::Amount;

/// What the name of the policy of a single subscription begins with.
const OF_SUBSCRIPTION: &str = "subscriptionDispatchRate/";

const PERIOD: &str = "ratePeriodInSecond";
const RELATIVE: &str = "relativeToPublishRate";

/// The fields of a kind of policy.
struct Form {
    messages: &'static str,
    bytes: Option<&'static str>,
    /// The period in seconds unless the policy says it; none if it is always a second.
    period: Option<i64>,
}

const PUBLISH: Form = Form {
    messages: "publishThrottlingRateInMsg",
    bytes: Some("publishThrottlingRateInByte"),
    period: None,
};
const DISPATCH: Form = Form {
    messages: "dispatchThrottlingRateInMsg",
    bytes: Some("dispatchThrottlingRateInByte"),
    period: Some(1),
};
const SUBSCRIBE: Form =
    Form { messages: "subscribeThrottlingRatePerConsumer", bytes: None, period: Some(30) };

impl Form {
    fn read(&self, policy: &Value) -> Option<Limit> {
        let field = |name: &str| number(policy.get(name)?);
        let messages = field(self.messages).unwrap_or(0);
        let bytes = self.bytes.and_then(field).unwrap_or(0);
        let period = self.period.map_or(1, |default| field(PERIOD).unwrap_or(default));
        let is_relative = policy.get(RELATIVE).and_then(Value::as_bool).unwrap_or(false);
        Some(Limit { is_relative, ..Limit::new(messages, bytes, period)? })
    }
}

/// How much may pass in each period.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Limit {
    /// `u64::MAX` of what is not limited.
    pub(super) allowed: Amount,
    /// Whole seconds, at least one.
    pub(super) period: Duration,
    /// Whether it is allowed in addition to what is published.
    pub(super) is_relative: bool,
}

impl Limit {
    /// None unless one of the two amounts is positive.
    fn new(messages: i64, bytes: i64, seconds: i64) -> Option<Limit> {
        let allowed = |it: i64| if it > 0 { it.cast_unsigned() } else { u64::MAX };
        (messages > 0 || bytes > 0).then(|| Limit {
            allowed: Amount { messages: allowed(messages), bytes: allowed(bytes) },
            period: Duration::from_secs(seconds.clamp(1, i32::MAX.into()).cast_unsigned()),
            is_relative: false,
        })
    }

    /// The limit while `inflow` is published in a second.
    pub(super) fn above(mut self, inflow: Amount) -> Limit {
        if self.is_relative {
            self.allowed = self.allowed.plus(inflow.times(self.period.as_secs()));
        }
        self
    }
}

/// All limits that concern a partition.
#[derive(Default)]
pub(crate) struct Limits {
    pub(super) publish: Option<Limit>,
    pub(super) dispatch: Option<Limit>,
    pub(super) subscription_dispatch: Option<Limit>,
    /// Overrides `subscription_dispatch` for the subscriptions of these names.
    pub(super) of_subscriptions: HashMap<String, Limit>,
    pub(super) subscribe: Option<Limit>,
    /// For all partitions of the node together.
    pub(super) node_publish: Option<Limit>,
    pub(super) node_dispatch: Option<Limit>,
    /// Whether a dispatched batch counts as one message.
    pub(super) counts_entries: bool,
    /// Whether subscriptions without a backlog are not limited.
    pub(super) spares_caught_up: bool,
}

impl Limits {
    pub(crate) fn of(topic: &Policies, namespace: &Policies, settings: &Configuration) -> Limits {
        let policy = |name: &str, form: &Form| {
            [topic, namespace].into_iter().find_map(|policies| form.read(policies.get(name)?))
        };
        let setting = |prefix: &str, [messages, bytes]: [&str; 2]| {
            let get = |suffix: &str| settings.get(&format!("{prefix}{suffix}"));
            Limit::new(get(messages), get(bytes), 1)
        };
        let is_relative = settings.get("dispatchThrottlingRateRelativeToPublishRate");
        let dispatch =
            |prefix: &str| Some(Limit { is_relative, ..setting(prefix, ["InMsg", "InByte"])? });
        let subscribe = Limit::new(
            settings.get("subscribeThrottlingRatePerConsumer"),
            0,
            settings.get("subscribeRatePeriodPerConsumerInSecond"),
        );
        let of_subscription = |(name, policy): (&String, &Value)| {
            Some((name.strip_prefix(OF_SUBSCRIPTION)?.to_owned(), DISPATCH.read(policy)?))
        };
        let limits_caught_up: bool = settings.get("dispatchThrottlingOnNonBacklogConsumerEnabled");
        Limits {
            publish: policy("publishRate", &PUBLISH)
                .or_else(|| setting("maxPublishRatePerTopic", ["InMessages", "InBytes"])),
            dispatch: policy("dispatchRate", &DISPATCH)
                .or_else(|| dispatch("dispatchThrottlingRatePerTopic")),
            subscription_dispatch: policy("subscriptionDispatchRate", &DISPATCH)
                .or_else(|| dispatch("dispatchThrottlingRatePerSubscription")),
            of_subscriptions: topic.iter().filter_map(of_subscription).collect(),
            subscribe: policy("subscribeRate", &SUBSCRIBE).or(subscribe),
            node_publish: setting("brokerPublisherThrottlingMax", ["MessageRate", "ByteRate"]),
            node_dispatch: setting("dispatchThrottlingRate", ["InMsg", "InByte"]),
            counts_entries: settings.get("dispatchThrottlingOnBatchMessageEnabled"),
            spares_caught_up: !limits_caught_up,
        }
    }

    /// Whether messages are limited in any way.
    pub(super) fn are_any(&self) -> bool {
        let of_node = self.node_publish.or(self.node_dispatch);
        let any = self.publish.or(self.dispatch).or(self.subscription_dispatch).or(of_node);
        any.is_some() || !self.of_subscriptions.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::configuration::RATE_SETTINGS;

    fn limits(topic: &Value, namespace: &Value, set: &[(&'static str, &str)]) -> Limits {
        let settings = RATE_SETTINGS.iter().chain(set).map(|(name, it)| (*name, (*it).to_owned()));
        let [topic, namespace] = [topic, namespace].map(|it| it.as_object().unwrap());
        Limits::of(topic, namespace, &Configuration(settings.collect()))
    }

    #[test]
    fn the_most_specific_limit_that_is_turned_on_holds() {
        let rate = |count: i64| json!({ "publishRate": { "publishThrottlingRateInMsg": count } });
        let set = [("maxPublishRatePerTopicInMessages", "3")];
        let allowed = |topic, namespace| {
            limits(&rate(topic), &rate(namespace), &set).publish.unwrap().allowed.messages
        };
        assert_eq!([allowed(1, 2), allowed(-1, 2), allowed(0, -1)], [1, 2, 3]);
        assert!(!limits(&rate(-1), &json!({}), &[]).are_any());
    }

    #[test]
    fn each_setting_with_a_number_sets_its_limit() {
        let numbers = RATE_SETTINGS.iter().filter(|(_, default)| *default == "0");
        for (name, _) in numbers {
            let all = limits(&json!({}), &json!({}), &[(name, "5")]);
            let limit = match *name {
                it if it.starts_with("broker") => all.node_publish,
                it if it.starts_with("maxPublish") => all.publish,
                it if it.starts_with("subscribe") => all.subscribe,
                it if it.contains("PerTopic") => all.dispatch,
                it if it.contains("PerSubscription") => all.subscription_dispatch,
                _ => all.node_dispatch,
            };
            let Amount { messages, bytes } = limit.unwrap().allowed;
            assert_eq!(if name.contains("Byte") { bytes } else { messages }, 5, "{name}");
        }
    }

    #[test]
    fn a_relative_limit_adds_what_is_published() {
        let policy = json!({ "dispatchThrottlingRateInMsg": 5, PERIOD: 2, RELATIVE: true });
        let limit = DISPATCH.read(&policy).unwrap().above(Amount::new(100, 1_000));
        assert_eq!(limit.allowed, Amount { messages: 205, bytes: u64::MAX });
    }
}
