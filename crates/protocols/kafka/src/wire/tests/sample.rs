//! Random valid messages for the tests: every field that the version has, nothing that it has not,
//! so that a round trip must give back the same message. And the walk over all APIs.

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};

use crate::wire::{
    ApiKey, Double, ErrorCode, FRAME_BYTES_MAX, Records, Uuid, Wire, Writer, split_frame,
};

/// Where samples come from: a seeded stream of numbers and the version to fit.
pub(crate) struct Source {
    state: u64,
    version: i16,
    /// The field that the next value is for: `Structure.field`.
    pub(crate) field: &'static str,
    /// Gives values that mean something in a field; where it gives none, they are random.
    words: fn(&mut Source) -> Option<Word>,
    /// What was given already, for `words` that do not repeat themselves.
    pub(crate) given: BTreeSet<String>,
}

/// A value that means something to a broker.
pub(crate) enum Word {
    Text(String),
    Number(i64),
    Bytes(Bytes),
}

impl Source {
    pub(crate) fn new(seed: u64, version: i16) -> Source {
        Source::with(seed, version, |_| None)
    }

    pub(crate) fn with(seed: u64, version: i16, words: fn(&mut Source) -> Option<Word>) -> Source {
        let state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        Source { state, version, field: "", words, given: BTreeSet::new() }
    }

    fn word(&mut self) -> Option<Word> {
        (self.words)(self)
    }

    pub(crate) fn version(&self) -> i16 {
        self.version
    }

    /// The next number (xorshift64*).
    pub(crate) fn next(&mut self) -> u64 {
        self.state ^= self.state >> 12;
        self.state ^= self.state << 25;
        self.state ^= self.state >> 27;
        self.state.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    /// A number below `end`, skewed to nothing.
    pub(crate) fn below(&mut self, end: u64) -> usize {
        usize::try_from((self.next() >> 32) % end).unwrap()
    }
}

/// A type with random values.
pub(crate) trait Sample {
    fn sample(source: &mut Source, nullable: bool) -> Self;
}

macro_rules! integers {
    ($($type:ty),*) => {$(
        impl Sample for $type {
            fn sample(source: &mut Source, _nullable: bool) -> Self {
                if let Some(Word::Number(number)) = source.word() {
                    return number.try_into().unwrap_or(<$type>::MAX);
                }
                let bytes = source.next().to_be_bytes();
                <$type>::from_be_bytes(*bytes.first_chunk().unwrap())
            }
        }
    )*};
}
integers!(i8, i16, u16, i32, i64);

impl Sample for bool {
    fn sample(source: &mut Source, _nullable: bool) -> Self {
        source.next() & 1 == 1
    }
}

impl Sample for Double {
    fn sample(source: &mut Source, _nullable: bool) -> Self {
        f64::from(i32::sample(source, false)).into()
    }
}

impl Sample for Uuid {
    fn sample(source: &mut Source, _nullable: bool) -> Self {
        if let Some(Word::Bytes(bytes)) = source.word() {
            return Uuid(bytes[..].try_into().unwrap());
        }
        Uuid((u128::from(source.next()) << 64 | u128::from(source.next())).to_be_bytes())
    }
}

impl Sample for ErrorCode {
    fn sample(source: &mut Source, _nullable: bool) -> Self {
        ErrorCode::ALL[source.below(ErrorCode::ALL.len() as u64)]
    }
}

impl Sample for String {
    fn sample(source: &mut Source, _nullable: bool) -> Self {
        if let Some(Word::Text(text)) = source.word() {
            return text;
        }
        let letters = ['a', 'B', '.', '-', '9', 'é', '漢'];
        (0..source.below(12)).map(|_| letters[source.below(7)]).collect()
    }
}

impl Sample for Bytes {
    fn sample(source: &mut Source, _nullable: bool) -> Self {
        if let Some(Word::Bytes(bytes)) = source.word() {
            return bytes;
        }
        let length = if source.below(8) == 0 { 2000 } else { source.below(40) };
        (0..length).map(|_| source.next().to_be_bytes()[0]).collect()
    }
}

impl Sample for Records {
    fn sample(source: &mut Source, _nullable: bool) -> Self {
        Records::from(Bytes::sample(source, false))
    }
}

impl<T: Sample> Sample for Vec<T> {
    fn sample(source: &mut Source, _nullable: bool) -> Self {
        (0..source.below(4)).map(|_| T::sample(source, false)).collect()
    }
}

impl<T: Sample> Sample for crate::wire::Array<T> {
    fn sample(source: &mut Source, nullable: bool) -> Self {
        Vec::sample(source, nullable).into()
    }
}

impl<T: Sample + Default> Sample for Option<T> {
    fn sample(source: &mut Source, nullable: bool) -> Self {
        if nullable && source.below(3) == 0 { None } else { Some(T::sample(source, false)) }
    }
}

/// Calls `$visit`, with `$argument` if there is one, for the request, which names its response, of every API.
macro_rules! for_each_api {
    ($visit:ident $(, $argument:expr)?) => {
        $visit::<ProduceRequest>($($argument)?);
        $visit::<FetchRequest>($($argument)?);
        $visit::<ListOffsetsRequest>($($argument)?);
        $visit::<MetadataRequest>($($argument)?);
        $visit::<OffsetCommitRequest>($($argument)?);
        $visit::<OffsetFetchRequest>($($argument)?);
        $visit::<FindCoordinatorRequest>($($argument)?);
        $visit::<JoinGroupRequest>($($argument)?);
        $visit::<HeartbeatRequest>($($argument)?);
        $visit::<LeaveGroupRequest>($($argument)?);
        $visit::<SyncGroupRequest>($($argument)?);
        $visit::<DescribeGroupsRequest>($($argument)?);
        $visit::<ConsumerGroupHeartbeatRequest>($($argument)?);
        $visit::<ConsumerGroupDescribeRequest>($($argument)?);
        $visit::<ListGroupsRequest>($($argument)?);
        $visit::<ApiVersionsRequest>($($argument)?);
        $visit::<CreateTopicsRequest>($($argument)?);
        $visit::<DeleteTopicsRequest>($($argument)?);
        $visit::<DeleteRecordsRequest>($($argument)?);
        $visit::<InitProducerIdRequest>($($argument)?);
        $visit::<OffsetForLeaderEpochRequest>($($argument)?);
        $visit::<DescribeConfigsRequest>($($argument)?);
        $visit::<CreatePartitionsRequest>($($argument)?);
        $visit::<DeleteGroupsRequest>($($argument)?);
        $visit::<AlterConfigsRequest>($($argument)?);
        $visit::<IncrementalAlterConfigsRequest>($($argument)?);
        $visit::<OffsetDeleteRequest>($($argument)?);
        $visit::<DescribeClusterRequest>($($argument)?);
        $visit::<DescribeLogDirsRequest>($($argument)?);
        $visit::<AlterReplicaLogDirsRequest>($($argument)?);
        $visit::<ElectLeadersRequest>($($argument)?);
        $visit::<AlterPartitionReassignmentsRequest>($($argument)?);
        $visit::<ListPartitionReassignmentsRequest>($($argument)?);
        $visit::<DescribeQuorumRequest>($($argument)?);
        $visit::<UpdateFeaturesRequest>($($argument)?);
        $visit::<UnregisterBrokerRequest>($($argument)?);
        $visit::<ListConfigResourcesRequest>($($argument)?);
        $visit::<DescribeTopicPartitionsRequest>($($argument)?);
        $visit::<AddPartitionsToTxnRequest>($($argument)?);
        $visit::<AddOffsetsToTxnRequest>($($argument)?);
        $visit::<EndTxnRequest>($($argument)?);
        $visit::<WriteTxnMarkersRequest>($($argument)?);
        $visit::<TxnOffsetCommitRequest>($($argument)?);
        $visit::<DescribeProducersRequest>($($argument)?);
        $visit::<DescribeTransactionsRequest>($($argument)?);
        $visit::<ListTransactionsRequest>($($argument)?);
        $visit::<SaslHandshakeRequest>($($argument)?);
        $visit::<DescribeAclsRequest>($($argument)?);
        $visit::<CreateAclsRequest>($($argument)?);
        $visit::<DeleteAclsRequest>($($argument)?);
        $visit::<SaslAuthenticateRequest>($($argument)?);
        $visit::<DescribeUserScramCredentialsRequest>($($argument)?);
        $visit::<AlterUserScramCredentialsRequest>($($argument)?);
        $visit::<DescribeClientQuotasRequest>($($argument)?);
        $visit::<AlterClientQuotasRequest>($($argument)?);
        $visit::<CreateDelegationTokenRequest>($($argument)?);
        $visit::<RenewDelegationTokenRequest>($($argument)?);
        $visit::<ExpireDelegationTokenRequest>($($argument)?);
        $visit::<DescribeDelegationTokenRequest>($($argument)?);
        $visit::<AddRaftVoterRequest>($($argument)?);
        $visit::<RemoveRaftVoterRequest>($($argument)?);
        $visit::<UnregisterControllerRequest>($($argument)?);
        $visit::<ShareGroupHeartbeatRequest>($($argument)?);
        $visit::<ShareGroupDescribeRequest>($($argument)?);
        $visit::<ShareFetchRequest>($($argument)?);
        $visit::<ShareAcknowledgeRequest>($($argument)?);
        $visit::<DescribeShareGroupOffsetsRequest>($($argument)?);
        $visit::<AlterShareGroupOffsetsRequest>($($argument)?);
        $visit::<DeleteShareGroupOffsetsRequest>($($argument)?);
    };
}
pub(crate) use for_each_api;

/// Segments in one piece.
fn joined(segments: Vec<Bytes>) -> Bytes {
    let mut joined = BytesMut::new();
    segments.iter().for_each(|segment| joined.extend_from_slice(segment));
    joined.freeze()
}

/// The frame without its length, which is checked.
pub(crate) fn unframed(segments: Vec<Bytes>) -> Bytes {
    let mut buffer = BytesMut::from(joined(segments));
    let frame = split_frame(&mut buffer, FRAME_BYTES_MAX).unwrap().unwrap();
    assert!(buffer.is_empty(), "the frame's length is not that of its segments");
    frame
}

/// The body of a message in one piece.
pub(crate) fn written<T: Wire>(api: ApiKey, version: i16, message: &T) -> Bytes {
    let mut writer = Writer::new(version, api.flexible(version));
    message.encode(&mut writer, false);
    joined(writer.segments().unwrap())
}
