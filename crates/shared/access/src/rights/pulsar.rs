//! The rows of Pulsar's binary protocol. A command of a producer or consumer needs the right that opened it.

use super::{Protocol, Right, Row, named_rows, topic};
use crate::Operation::{Describe, Read, Write};

const fn row(name: &'static str, needs: &'static [Right]) -> Row {
    Row::new(Protocol::Pulsar, name, needs)
}

named_rows! {
    CONNECT = row("Connect", &[]);
    AUTH_RESPONSE = row("AuthResponse", &[]);
    PING = row("Ping", &[]);
    PONG = row("Pong", &[]);
    LOOKUP = row("Lookup", &[topic(Describe)]);
    PARTITION_METADATA = row("PartitionedTopicMetadata", &[topic(Describe)])
        .note("creating the topic needs Read or Write");
    GET_TOPICS = row("GetTopicsOfNamespace", &[topic(Describe)]).lists();
    WATCH_TOPICS = row("WatchTopicList", &[topic(Describe)]).lists();
    WATCH_TOPICS_CLOSE = row("WatchTopicListClose", &[]);
    GET_SCHEMA = row("GetSchema", &[topic(Describe)]);
    GET_OR_CREATE_SCHEMA = row("GetOrCreateSchema", &[topic(Write)]);
    PRODUCER = row("Producer", &[topic(Write)])
        .note("an initial subscription needs what `Subscribe` needs");
    SEND = row("Send", &[topic(Write)]);
    CLOSE_PRODUCER = row("CloseProducer", &[]);
    SUBSCRIBE = row("Subscribe", &[topic(Read)])
        .note("without Write its schema is checked, not added; a new subscription is a change");
    FLOW = row("Flow", &[topic(Read)]);
    ACK = row("Ack", &[topic(Read)]);
    REDELIVER = row("RedeliverUnacknowledgedMessages", &[topic(Read)]);
    GET_LAST_MESSAGE_ID = row("GetLastMessageId", &[topic(Read)]);
    CONSUMER_STATS = row("ConsumerStats", &[topic(Read)]);
    SEEK = row("Seek", &[topic(Read)]).changes();
    UNSUBSCRIBE = row("Unsubscribe", &[topic(Read)]).changes();
    CLOSE_CONSUMER = row("CloseConsumer", &[]);
    COORDINATOR = row("TcClientConnectRequest", &[]);
    NEW_TRANSACTION = row("NewTxn", &[topic(Write)])
        .note("on any topic; Read does as well");
    ADD_PARTITIONS = row("AddPartitionToTxn", &[topic(Write)]);
    ADD_SUBSCRIPTIONS = row("AddSubscriptionToTxn", &[topic(Read)]);
    END_TRANSACTION = row("EndTxn", &[])
        .note("only the user who began it");
}
