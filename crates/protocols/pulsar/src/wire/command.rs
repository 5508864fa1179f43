//! The commands of the Pulsar protocol: their types, and the numbers that their fields use.

#[macro_use]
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

/// A command. The number of its field is that of its type. The largest are boxed, because each command is moved many times.
#[derive(Clone, PartialEq, prost::Oneof)]
#[expect(missing_docs, reason = "names of the protocol")]
pub enum Command {
    #[prost(message, tag = "2")]
    Connect(Connect),
    #[prost(message, tag = "3")]
    Connected(Connected),
    #[prost(message, tag = "4")]
    Subscribe(Box<Subscribe>),
    #[prost(message, tag = "5")]
    Producer(Box<Producer>),
    #[prost(message, tag = "6")]
    Send(Send),
    #[prost(message, tag = "7")]
    SendReceipt(SendReceipt),
    #[prost(message, tag = "8")]
    SendError(SendError),
    #[prost(message, tag = "9")]
    Message(Message),
    #[prost(message, tag = "10")]
    Ack(Ack),
    #[prost(message, tag = "11")]
    Flow(Flow),
    #[prost(message, tag = "12")]
    Unsubscribe(OfConsumer),
    #[prost(message, tag = "13")]
    Success(Success),
    #[prost(message, tag = "14")]
    Error(Error),
    #[prost(message, tag = "15")]
    CloseProducer(Close),
    #[prost(message, tag = "16")]
    CloseConsumer(Close),
    #[prost(message, tag = "17")]
    ProducerSuccess(ProducerSuccess),
    #[prost(message, tag = "18")]
    Ping(Nothing),
    #[prost(message, tag = "19")]
    Pong(Nothing),
    #[prost(message, tag = "20")]
    Redeliver(Redeliver),
    #[prost(message, tag = "21")]
    PartitionMetadata(PartitionMetadata),
    #[prost(message, tag = "22")]
    PartitionMetadataResponse(PartitionMetadataResponse),
    #[prost(message, tag = "23")]
    LookupTopic(LookupTopic),
    #[prost(message, tag = "24")]
    LookupTopicResponse(LookupTopicResponse),
    #[prost(message, tag = "25")]
    ConsumerStats(ConsumerStats),
    #[prost(message, tag = "26")]
    ConsumerStatsResponse(Box<ConsumerStatsResponse>),
    #[prost(message, tag = "27")]
    ReachedEnd(ReachedEnd),
    #[prost(message, tag = "28")]
    Seek(Seek),
    #[prost(message, tag = "29")]
    GetLastMessageId(OfConsumer),
    #[prost(message, tag = "30")]
    LastMessageIdResponse(Box<LastMessageIdResponse>),
    #[prost(message, tag = "31")]
    ActiveConsumerChange(ActiveConsumerChange),
    #[prost(message, tag = "32")]
    GetTopics(GetTopics),
    #[prost(message, tag = "33")]
    GetTopicsResponse(GetTopicsResponse),
    #[prost(message, tag = "34")]
    GetSchema(GetSchema),
    #[prost(message, tag = "35")]
    GetSchemaResponse(GetSchemaResponse),
    #[prost(message, tag = "36")]
    AuthChallenge(AuthChallenge),
    #[prost(message, tag = "37")]
    AuthResponse(AuthResponse),
    #[prost(message, tag = "38")]
    AckResponse(AckResponse),
    #[prost(message, tag = "39")]
    GetOrCreateSchema(GetOrCreateSchema),
    #[prost(message, tag = "40")]
    GetOrCreateSchemaResponse(GetOrCreateSchemaResponse),
    #[prost(message, tag = "50")]
    NewTransaction(NewTransaction),
    #[prost(message, tag = "51")]
    NewTransactionResponse(TransactionResponse),
    #[prost(message, tag = "52")]
    AddPartitions(AddPartitions),
    #[prost(message, tag = "53")]
    AddPartitionsResponse(TransactionResponse),
    #[prost(message, tag = "54")]
    AddSubscriptions(AddSubscriptions),
    #[prost(message, tag = "55")]
    AddSubscriptionsResponse(TransactionResponse),
    #[prost(message, tag = "56")]
    EndTransaction(EndTransaction),
    #[prost(message, tag = "57")]
    EndTransactionResponse(TransactionResponse),
    #[prost(message, tag = "62")]
    TransactionCoordinator(Numbered),
    #[prost(message, tag = "63")]
    TransactionCoordinatorResponse(Numbered),
    #[prost(message, tag = "64")]
    WatchTopics(WatchTopics),
    #[prost(message, tag = "65")]
    WatchTopicsSuccess(WatchTopicsSuccess),
    #[prost(message, tag = "66")]
    WatchTopicsUpdate(WatchTopicsUpdate),
    #[prost(message, tag = "67")]
    WatchTopicsClose(WatchTopicsClose),
}

/// The frame's own message: a type, and the command.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct BaseCommand {
    #[prost(int32, required, tag = "1")]
    pub(super) r#type: i32,
    #[prost(
        oneof = "Command",
        tags = "2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, \
                31, 32, 33, 34, 35, 36, 37, 38, 39, 40, 50, 51, 52, 53, 54, 55, 56, 57, 62, 63, 64, 65, 66, 67"
    )]
    pub(super) command: Option<Command>,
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
