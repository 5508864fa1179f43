//! The parameters of consumers and readers.

use std::time::Duration;

use crate::names::TopicName;
use crate::websocket::json;
use crate::websocket::parameters::Parameters;
use crate::wire::{MessageId, SubscriptionType};

/// The default and the largest `receiverQueueSize`, as in Pulsar.
const WINDOW_MAX: u32 = 1_000;

/// Pulsar's default for `negativeAckRedeliveryDelay`.
const NACK_DELAY: Duration = Duration::from_secs(60);

/// Where a new subscription begins.
#[derive(Default)]
pub(super) enum Start {
    #[default]
    Latest,
    Earliest,
    /// Behind this message.
    After(MessageId),
}

/// What is done with an encrypted message.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Encrypted {
    /// It stays unacknowledged.
    #[default]
    Fail,
    Discard,
    Consume,
}

#[derive(Default)]
pub(in crate::websocket) struct Options {
    pub(super) is_reader: bool,
    pub(super) subscription: String,
    pub(super) kind: SubscriptionType,
    pub(super) is_durable: bool,
    pub(super) start: Start,
    pub(super) name: Option<String>,
    pub(super) priority: Option<i32>,
    /// Messages that are read ahead from each partition, and that the client may have unacknowledged unless it pulls.
    pub(super) window: u32,
    pub(super) pulls: bool,
    pub(super) ack_timeout: Option<Duration>,
    pub(super) nack_delay: Duration,
    /// How often a message is redelivered, and the topic that gets it then.
    pub(super) dead_letters: Option<(u32, TopicName)>,
    pub(super) encrypted: Encrypted,
}

impl Options {
    /// With the parameters that consumers and readers share.
    fn shared(parameters: &mut Parameters, subscription: String) -> Result<Options, String> {
        let actions = [
            ("FAIL", Encrypted::Fail),
            ("DISCARD", Encrypted::Discard),
            ("CONSUME", Encrypted::Consume),
        ];
        let window = parameters.number("receiverQueueSize", 0)?.unwrap_or(WINDOW_MAX);
        Ok(Options {
            subscription,
            kind: SubscriptionType::Exclusive,
            window: window.clamp(1, WINDOW_MAX),
            nack_delay: NACK_DELAY,
            encrypted: parameters.one_of("cryptoFailureAction", &actions)?.unwrap_or_default(),
            ..Options::default()
        })
    }

    /// `random` names its subscription.
    pub(in crate::websocket) fn of_reader(
        mut parameters: Parameters,
        random: u64,
    ) -> Result<Options, String> {
        let mut options = Options::shared(&mut parameters, format!("reader-{random:016x}"))?;
        options.is_reader = true;
        if options.encrypted == Encrypted::Fail {
            // Its subscription ends with the socket, so nobody else could get the message.
            options.encrypted = Encrypted::Discard;
        }
        options.name = parameters.text("readerName");
        options.start = match parameters.text("messageId").as_deref() {
            None | Some("latest") => Start::Latest,
            Some("earliest") => Start::Earliest,
            // Clients forget to escape the plus signs of base64.
            Some(id) => Start::After(json::read_id(&id.replace(' ', "+"))?),
        };
        parameters.finish().map(|()| options)
    }

    pub(in crate::websocket) fn of_consumer(
        mut parameters: Parameters,
        topic: &TopicName,
        subscription: &str,
    ) -> Result<Options, String> {
        use SubscriptionType::{Exclusive, Failover, KeyShared, Shared};
        let mut options = Options::shared(&mut parameters, subscription.to_owned())?;
        let kinds = [Exclusive, Failover, Shared, KeyShared].map(|kind| (kind.name(), kind));
        options.kind = parameters.one_of("subscriptionType", &kinds)?.unwrap_or(Exclusive);
        let modes = [("Durable", true), ("NonDurable", false)];
        options.is_durable = parameters.one_of("subscriptionMode", &modes)?.unwrap_or(true);
        let positions = [("Latest", false), ("Earliest", true)];
        if parameters.one_of("subscriptionInitialPosition", &positions)? == Some(true) {
            options.start = Start::Earliest;
        }
        options.name = parameters.text("consumerName");
        options.priority = parameters.number("priorityLevel", 0)?;
        options.pulls = parameters.is_true("pullMode")?;
        options.ack_timeout = parameters.millis("ackTimeoutMillis")?.filter(|it| !it.is_zero());
        options.nack_delay = parameters.millis("negativeAckRedeliveryDelay")?.unwrap_or(NACK_DELAY);
        options.dead_letters = options.dead_letters(&mut parameters, topic)?;
        parameters.finish().map(|()| options)
    }

    fn dead_letters(
        &self,
        parameters: &mut Parameters,
        topic: &TopicName,
    ) -> Result<Option<(u32, TopicName)>, String> {
        let Some(count) = parameters.number("maxRedeliverCount", 0)?.filter(|it| *it > 0) else {
            return parameters
                .refuse("deadLetterTopic", "without maxRedeliverCount")
                .map(|()| None);
        };
        if !self.kind.is_shared() {
            let why =
                "maxRedeliverCount has no effect unless subscriptionType is Shared or Key_Shared";
            return Err(why.to_owned());
        }
        let name = parameters.text("deadLetterTopic");
        let name = name.unwrap_or_else(|| format!("{topic}-{}-DLQ", self.subscription));
        match TopicName::parse(&name) {
            Some(other) if other != *topic => Ok(Some((count, other))),
            _ => Err(format!("deadLetterTopic is {name:?}: give the name of another topic")),
        }
    }
}
