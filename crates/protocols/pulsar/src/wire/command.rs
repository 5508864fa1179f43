//! The commands of the Pulsar protocol: their types, and the numbers that their fields use.

mod messages;
mod transactions;
mod watchers;

pub use messages::*;
pub use transactions::*;
pub use watchers::*;

/// Whom a producer lets in beside itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum AccessMode {
    /// Others may write as well.
    Shared = 0,
    /// Nobody else may write; refused if somebody does.
    Exclusive = 1,
    /// The same, but it waits until it is alone.
    WaitForExclusive = 2,
    /// The same, but other producers have to go.
    ExclusiveWithFencing = 3,
}

/// Why something was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
#[expect(missing_docs, reason = "names of the protocol")]
pub enum ServerError {
    UnknownError = 0,
    MetadataError = 1,
    PersistenceError = 2,
    AuthenticationError = 3,
    AuthorizationError = 4,
    ConsumerBusy = 5,
    ServiceNotReady = 6,
    ProducerBlockedQuotaExceededError = 7,
    ProducerBlockedQuotaExceededException = 8,
    ChecksumError = 9,
    UnsupportedVersionError = 10,
    TopicNotFound = 11,
    SubscriptionNotFound = 12,
    ConsumerNotFound = 13,
    TooManyRequests = 14,
    TopicTerminatedError = 15,
    ProducerBusy = 16,
    InvalidTopicName = 17,
    IncompatibleSchema = 18,
    ConsumerAssignError = 19,
    InvalidTxnStatus = 21,
    NotAllowedError = 22,
    TransactionConflict = 23,
    TransactionNotFound = 24,
    ProducerFenced = 25,
}

/// How the consumers of a subscription share it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum SubscriptionType {
    /// There is one consumer.
    Exclusive = 0,
    /// Each message goes to one of them.
    Shared = 1,
    /// One has everything, the others wait for it to leave.
    Failover = 2,
    /// Each key goes to one of them.
    KeyShared = 3,
}

impl SubscriptionType {
    /// Whether several consumers get messages at the same time.
    pub(crate) fn is_shared(self) -> bool {
        matches!(self, SubscriptionType::Shared | SubscriptionType::KeyShared)
    }

    /// What statistics call it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            SubscriptionType::Exclusive => "Exclusive",
            SubscriptionType::Shared => "Shared",
            SubscriptionType::Failover => "Failover",
            SubscriptionType::KeyShared => "Key_Shared",
        }
    }
}

/// Declares [`Command`] and the message that holds one, from rows of `Name(body) = number of its type`.
macro_rules! commands {
    ($($name:ident($body:ty) = $tag:tt,)+) => {
        /// A command. The number of its field is that of its type. The largest are boxed, because each command is moved many times.
        #[derive(Clone, PartialEq, prost::Oneof)]
        #[expect(missing_docs, reason = "names of the protocol")]
        pub enum Command {
            $(#[prost(message, tag = $tag)] $name($body),)+
        }

        /// The frame's own message: a type, and the command.
        #[derive(Clone, PartialEq, prost::Message)]
        pub(super) struct BaseCommand {
            #[prost(int32, required, tag = "1")]
            pub(super) r#type: i32,
            #[prost(oneof = "Command", tags($($tag),+))]
            pub(super) command: Option<Command>,
        }
    };
}

commands! {
    Connect(Connect) = 2,
    Connected(Connected) = 3,
    Subscribe(Box<Subscribe>) = 4,
    Producer(Box<Producer>) = 5,
    Send(Send) = 6,
    SendReceipt(SendReceipt) = 7,
    SendError(SendError) = 8,
    Message(Message) = 9,
    Ack(Ack) = 10,
    Flow(Flow) = 11,
    Unsubscribe(OfConsumer) = 12,
    Success(Success) = 13,
    Error(Error) = 14,
    CloseProducer(Close) = 15,
    CloseConsumer(Close) = 16,
    ProducerSuccess(ProducerSuccess) = 17,
    Ping(Nothing) = 18,
    Pong(Nothing) = 19,
    Redeliver(Redeliver) = 20,
    PartitionMetadata(PartitionMetadata) = 21,
    PartitionMetadataResponse(PartitionMetadataResponse) = 22,
    LookupTopic(LookupTopic) = 23,
    LookupTopicResponse(LookupTopicResponse) = 24,
    ConsumerStats(ConsumerStats) = 25,
    ConsumerStatsResponse(Box<ConsumerStatsResponse>) = 26,
    ReachedEnd(ReachedEnd) = 27,
    Seek(Seek) = 28,
    GetLastMessageId(OfConsumer) = 29,
    LastMessageIdResponse(Box<LastMessageIdResponse>) = 30,
    ActiveConsumerChange(ActiveConsumerChange) = 31,
    GetTopics(GetTopics) = 32,
    GetTopicsResponse(GetTopicsResponse) = 33,
    GetSchema(GetSchema) = 34,
    GetSchemaResponse(GetSchemaResponse) = 35,
    AuthChallenge(AuthChallenge) = 36,
    AuthResponse(AuthResponse) = 37,
    AckResponse(AckResponse) = 38,
    GetOrCreateSchema(GetOrCreateSchema) = 39,
    GetOrCreateSchemaResponse(GetOrCreateSchemaResponse) = 40,
    NewTransaction(NewTransaction) = 50,
    NewTransactionResponse(TransactionResponse) = 51,
    AddPartitions(AddPartitions) = 52,
    AddPartitionsResponse(TransactionResponse) = 53,
    AddSubscriptions(AddSubscriptions) = 54,
    AddSubscriptionsResponse(TransactionResponse) = 55,
    EndTransaction(EndTransaction) = 56,
    EndTransactionResponse(TransactionResponse) = 57,
    TransactionCoordinator(Numbered) = 62,
    TransactionCoordinatorResponse(Numbered) = 63,
    WatchTopics(WatchTopics) = 64,
    WatchTopicsSuccess(WatchTopicsSuccess) = 65,
    WatchTopicsUpdate(WatchTopicsUpdate) = 66,
    WatchTopicsClose(WatchTopicsClose) = 67,
}

impl Close {
    /// A client's request.
    #[must_use]
    pub fn asked(id: u64, request_id: u64) -> Close {
        Close { id, request_id, ..Close::default() }
    }

    /// The server's order to connect again.
    #[must_use]
    pub fn unasked(id: u64) -> Close {
        Close::asked(id, u64::MAX)
    }
}
