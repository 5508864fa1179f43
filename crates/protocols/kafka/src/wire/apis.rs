//! The one table of the APIs and versions that are served, and the types that are made from it.

use super::*;

macro_rules! apis {
    ($(
        $name:ident = $key:literal, served $min:literal to $max:literal,
        advertised from $advertised:literal, flexible from $flexible:literal,
        $request:ident => $response:ident;
    )*) => {
        /// The APIs spoken, and the one place that says in which versions.
        #[expect(missing_docs, reason = "the names are the protocol's")]
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        #[repr(i16)]
        pub enum ApiKey {
            $( $name = $key, )*
        }

        impl ApiKey {
            /// All APIs, by number.
            pub const ALL: &[ApiKey] = &[$(ApiKey::$name),*];

            /// The API with this number.
            #[must_use]
            pub const fn from_key(key: i16) -> Option<ApiKey> {
                match key {
                    $( $key => Some(ApiKey::$name), )*
                    _ => None,
                }
            }

            /// The number on the wire.
            #[must_use]
            pub const fn key(self) -> i16 {
                self as i16
            }

            /// The protocol's name.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $( ApiKey::$name => stringify!($name), )*
                }
            }

            /// Lowest version with a table here; below it a request is refused.
            #[must_use]
            pub const fn version_min(self) -> i16 {
                match self {
                    $( ApiKey::$name => $min, )*
                }
            }

            /// Highest version with a table here; above it a request is refused.
            #[must_use]
            pub const fn version_max(self) -> i16 {
                match self {
                    $( ApiKey::$name => $max, )*
                }
            }

            /// Lowest version an ApiVersions response names.
            ///
            /// SUBTLE: for Produce this is 0, which is refused. Clients on librdkafka look for the
            /// old versions in the list before they compress, and never send them.
            #[must_use]
            pub const fn version_advertised_min(self) -> i16 {
                match self {
                    $( ApiKey::$name => $advertised, )*
                }
            }

            /// Whether this version has compact lengths and tagged fields.
            #[must_use]
            pub const fn flexible(self, version: i16) -> bool {
                match self {
                    $( ApiKey::$name => version >= $flexible, )*
                }
            }
        }

        /// A request with its body.
        #[expect(missing_docs, reason = "the names are the protocol's")]
        #[derive(Clone, PartialEq, Eq, Debug)]
        pub enum Request {
            $( $name($request), )*
        }

        impl Request {
            /// Reads the body of a request.
            ///
            /// Bytes after the body are left alone, as Apache Kafka does.
            ///
            /// # Errors
            /// [`DecodeError`], also for a version that is not served. `at` counts from the start
            /// of `body`.
            pub fn decode(api: ApiKey, version: i16, body: Bytes) -> Result<Request, DecodeError> {
                Ok(Request::decode_within(api, version, body, usize::MAX)?.0)
            }

            /// As [`Request::decode`], for one of at most so many elements in all its lists.
            pub(crate) fn decode_within(
                api: ApiKey,
                version: i16,
                body: Bytes,
                elements_max: usize,
            ) -> Result<(Request, Size), DecodeError> {
                let mut reader = body_reader(api, version, body)?;
                reader.elements_max = elements_max;
                let request = match api {
                    $( ApiKey::$name => Wire::decode(&mut reader, false).map(Request::$name), )*
                };
                Ok((request?, reader.size))
            }

            /// The API it belongs to.
            #[must_use]
            pub fn api(&self) -> ApiKey {
                match self {
                    $( Request::$name(_) => ApiKey::$name, )*
                }
            }

            /// As [`encode_request`], whatever it is.
            ///
            /// # Errors
            /// As that.
            #[inline]
            pub fn encode(
                &self,
                version: i16,
                correlation_id: i32,
                client_id: Option<&str>,
            ) -> Result<Vec<Bytes>, EncodeError> {
                match self {
                    $( Request::$name(body) => {
                        encode_request(version, correlation_id, client_id, body)
                    } )*
                }
            }
        }

        /// A response with its body.
        #[expect(missing_docs, reason = "the names are the protocol's")]
        #[derive(Clone, PartialEq, Eq, Debug)]
        pub enum Response {
            $( $name($response), )*
        }

        impl Response {
            /// As [`decode_response`], for the response to a request of any API.
            ///
            /// # Errors
            /// As that.
            #[inline]
            pub fn decode(
                api: ApiKey,
                version: i16,
                frame: Bytes,
            ) -> Result<(i32, Response), DecodeError> {
                match api {
                    $( ApiKey::$name => {
                        let (correlation_id, body) = decode_response::<$request>(version, frame)?;
                        Ok((correlation_id, body.into()))
                    } )*
                }
            }

            /// Tells the client how long it has to wait, if the response has a field for that.
            pub(crate) fn set_throttle_time(&mut self, ms: i32) {
                match self {
                    $( Response::$name(body) => $crate::wire::Structure::set_throttle_time(body, ms), )*
                }
            }

            /// The API it belongs to.
            #[must_use]
            pub fn api(&self) -> ApiKey {
                match self {
                    $( Response::$name(_) => ApiKey::$name, )*
                }
            }

            /// The frame that answers the request `correlation_id`, as segments to be sent in
            /// order.
            ///
            /// # Errors
            /// [`EncodeError`], also for a version that is not served.
            pub fn encode(
                &self,
                version: i16,
                correlation_id: i32,
            ) -> Result<Vec<Bytes>, EncodeError> {
                Ok(self.encode_with_outcome(version, correlation_id)?.0)
            }

            /// The same, and what its error codes say.
            pub(crate) fn encode_with_outcome(
                &self,
                version: i16,
                correlation_id: i32,
            ) -> Result<(Vec<Bytes>, Outcome), EncodeError> {
                let mut writer = response_writer(self.api(), version, correlation_id)?;
                match self {
                    $( Response::$name(body) => body.encode(&mut writer, false), )*
                }
                let outcome = writer.outcome;
                Ok((writer.frame()?, outcome))
            }
        }

        $(
            impl Call for $request {
                const API: ApiKey = ApiKey::$name;
                type Response = $response;

                fn answer_in(response: &mut Response) -> Option<&mut $response> {
                    match response {
                        Response::$name(body) => Some(body),
                        _ => None,
                    }
                }
            }
            impl From<$request> for Request {
                fn from(body: $request) -> Request {
                    Request::$name(body)
                }
            }
            impl From<$response> for Response {
                fn from(body: $response) -> Response {
                    Response::$name(body)
                }
            }
        )*
    };
}

apis! {
    Produce = 0, served 3 to 13, advertised from 0, flexible from 9,
        ProduceRequest => ProduceResponse;
    Fetch = 1, served 4 to 18, advertised from 4, flexible from 12,
        FetchRequest => FetchResponse;
    ListOffsets = 2, served 0 to 11, advertised from 0, flexible from 6,
        ListOffsetsRequest => ListOffsetsResponse;
    Metadata = 3, served 0 to 13, advertised from 0, flexible from 9,
        MetadataRequest => MetadataResponse;
    OffsetCommit = 8, served 2 to 10, advertised from 2, flexible from 8,
        OffsetCommitRequest => OffsetCommitResponse;
    OffsetFetch = 9, served 1 to 10, advertised from 1, flexible from 6,
        OffsetFetchRequest => OffsetFetchResponse;
    FindCoordinator = 10, served 0 to 6, advertised from 0, flexible from 3,
        FindCoordinatorRequest => FindCoordinatorResponse;
    JoinGroup = 11, served 0 to 9, advertised from 0, flexible from 6,
        JoinGroupRequest => JoinGroupResponse;
    Heartbeat = 12, served 0 to 4, advertised from 0, flexible from 4,
        HeartbeatRequest => HeartbeatResponse;
    LeaveGroup = 13, served 0 to 5, advertised from 0, flexible from 4,
        LeaveGroupRequest => LeaveGroupResponse;
    SyncGroup = 14, served 0 to 5, advertised from 0, flexible from 4,
        SyncGroupRequest => SyncGroupResponse;
    DescribeGroups = 15, served 0 to 6, advertised from 0, flexible from 5,
        DescribeGroupsRequest => DescribeGroupsResponse;
    ListGroups = 16, served 0 to 5, advertised from 0, flexible from 3,
        ListGroupsRequest => ListGroupsResponse;
    SaslHandshake = 17, served 0 to 1, advertised from 0, flexible from 2,
        SaslHandshakeRequest => SaslHandshakeResponse;
    ApiVersions = 18, served 0 to 5, advertised from 0, flexible from 3,
        ApiVersionsRequest => ApiVersionsResponse;
    CreateTopics = 19, served 2 to 7, advertised from 2, flexible from 5,
        CreateTopicsRequest => CreateTopicsResponse;
    DeleteTopics = 20, served 1 to 6, advertised from 1, flexible from 4,
        DeleteTopicsRequest => DeleteTopicsResponse;
    DeleteRecords = 21, served 0 to 2, advertised from 0, flexible from 2,
        DeleteRecordsRequest => DeleteRecordsResponse;
    InitProducerId = 22, served 0 to 5, advertised from 0, flexible from 2,
        InitProducerIdRequest => InitProducerIdResponse;
    OffsetForLeaderEpoch = 23, served 2 to 4, advertised from 2, flexible from 4,
        OffsetForLeaderEpochRequest => OffsetForLeaderEpochResponse;
    AddPartitionsToTxn = 24, served 0 to 5, advertised from 0, flexible from 3,
        AddPartitionsToTxnRequest => AddPartitionsToTxnResponse;
    AddOffsetsToTxn = 25, served 0 to 4, advertised from 0, flexible from 3,
        AddOffsetsToTxnRequest => AddOffsetsToTxnResponse;
    EndTxn = 26, served 0 to 5, advertised from 0, flexible from 3,
        EndTxnRequest => EndTxnResponse;
    WriteTxnMarkers = 27, served 1 to 2, advertised from 1, flexible from 1,
        WriteTxnMarkersRequest => WriteTxnMarkersResponse;
    TxnOffsetCommit = 28, served 0 to 6, advertised from 0, flexible from 3,
        TxnOffsetCommitRequest => TxnOffsetCommitResponse;
    DescribeAcls = 29, served 1 to 3, advertised from 1, flexible from 2,
        DescribeAclsRequest => DescribeAclsResponse;
    CreateAcls = 30, served 1 to 3, advertised from 1, flexible from 2,
        CreateAclsRequest => CreateAclsResponse;
    DeleteAcls = 31, served 1 to 3, advertised from 1, flexible from 2,
        DeleteAclsRequest => DeleteAclsResponse;
    DescribeConfigs = 32, served 1 to 4, advertised from 1, flexible from 4,
        DescribeConfigsRequest => DescribeConfigsResponse;
    AlterConfigs = 33, served 0 to 2, advertised from 0, flexible from 2,
        AlterConfigsRequest => AlterConfigsResponse;
    AlterReplicaLogDirs = 34, served 1 to 2, advertised from 1, flexible from 2,
        AlterReplicaLogDirsRequest => AlterReplicaLogDirsResponse;
    DescribeLogDirs = 35, served 1 to 5, advertised from 1, flexible from 2,
        DescribeLogDirsRequest => DescribeLogDirsResponse;
    SaslAuthenticate = 36, served 0 to 2, advertised from 0, flexible from 2,
        SaslAuthenticateRequest => SaslAuthenticateResponse;
    CreatePartitions = 37, served 0 to 3, advertised from 0, flexible from 2,
        CreatePartitionsRequest => CreatePartitionsResponse;
    CreateDelegationToken = 38, served 1 to 3, advertised from 1, flexible from 2,
        CreateDelegationTokenRequest => CreateDelegationTokenResponse;
    RenewDelegationToken = 39, served 1 to 2, advertised from 1, flexible from 2,
        RenewDelegationTokenRequest => RenewDelegationTokenResponse;
    ExpireDelegationToken = 40, served 1 to 2, advertised from 1, flexible from 2,
        ExpireDelegationTokenRequest => ExpireDelegationTokenResponse;
    DescribeDelegationToken = 41, served 1 to 3, advertised from 1, flexible from 2,
        DescribeDelegationTokenRequest => DescribeDelegationTokenResponse;
    DeleteGroups = 42, served 0 to 3, advertised from 0, flexible from 2,
        DeleteGroupsRequest => DeleteGroupsResponse;
    ElectLeaders = 43, served 0 to 2, advertised from 0, flexible from 2,
        ElectLeadersRequest => ElectLeadersResponse;
    IncrementalAlterConfigs = 44, served 0 to 1, advertised from 0, flexible from 1,
        IncrementalAlterConfigsRequest => IncrementalAlterConfigsResponse;
    AlterPartitionReassignments = 45, served 0 to 1, advertised from 0, flexible from 0,
        AlterPartitionReassignmentsRequest => AlterPartitionReassignmentsResponse;
    ListPartitionReassignments = 46, served 0 to 0, advertised from 0, flexible from 0,
        ListPartitionReassignmentsRequest => ListPartitionReassignmentsResponse;
    OffsetDelete = 47, served 0 to 0, advertised from 0, flexible from 1,
        OffsetDeleteRequest => OffsetDeleteResponse;
    DescribeClientQuotas = 48, served 0 to 1, advertised from 0, flexible from 1,
        DescribeClientQuotasRequest => DescribeClientQuotasResponse;
    AlterClientQuotas = 49, served 0 to 1, advertised from 0, flexible from 1,
        AlterClientQuotasRequest => AlterClientQuotasResponse;
    DescribeUserScramCredentials = 50, served 0 to 0, advertised from 0, flexible from 0,
        DescribeUserScramCredentialsRequest => DescribeUserScramCredentialsResponse;
    AlterUserScramCredentials = 51, served 0 to 0, advertised from 0, flexible from 0,
        AlterUserScramCredentialsRequest => AlterUserScramCredentialsResponse;
    DescribeQuorum = 55, served 0 to 2, advertised from 0, flexible from 0,
        DescribeQuorumRequest => DescribeQuorumResponse;
    UpdateFeatures = 57, served 0 to 2, advertised from 0, flexible from 0,
        UpdateFeaturesRequest => UpdateFeaturesResponse;
    DescribeCluster = 60, served 0 to 2, advertised from 0, flexible from 0,
        DescribeClusterRequest => DescribeClusterResponse;
    DescribeProducers = 61, served 0 to 0, advertised from 0, flexible from 0,
        DescribeProducersRequest => DescribeProducersResponse;
    UnregisterBroker = 64, served 0 to 0, advertised from 0, flexible from 0,
        UnregisterBrokerRequest => UnregisterBrokerResponse;
    DescribeTransactions = 65, served 0 to 0, advertised from 0, flexible from 0,
        DescribeTransactionsRequest => DescribeTransactionsResponse;
    ListTransactions = 66, served 0 to 2, advertised from 0, flexible from 0,
        ListTransactionsRequest => ListTransactionsResponse;
    ConsumerGroupHeartbeat = 68, served 0 to 1, advertised from 0, flexible from 0,
        ConsumerGroupHeartbeatRequest => ConsumerGroupHeartbeatResponse;
    ConsumerGroupDescribe = 69, served 0 to 1, advertised from 0, flexible from 0,
        ConsumerGroupDescribeRequest => ConsumerGroupDescribeResponse;
    ListConfigResources = 74, served 0 to 1, advertised from 0, flexible from 0,
        ListConfigResourcesRequest => ListConfigResourcesResponse;
    DescribeTopicPartitions = 75, served 0 to 0, advertised from 0, flexible from 0,
        DescribeTopicPartitionsRequest => DescribeTopicPartitionsResponse;
    ShareGroupHeartbeat = 76, served 1 to 1, advertised from 1, flexible from 0,
        ShareGroupHeartbeatRequest => ShareGroupHeartbeatResponse;
    ShareGroupDescribe = 77, served 1 to 1, advertised from 1, flexible from 0,
        ShareGroupDescribeRequest => ShareGroupDescribeResponse;
    ShareFetch = 78, served 1 to 2, advertised from 1, flexible from 0,
        ShareFetchRequest => ShareFetchResponse;
    ShareAcknowledge = 79, served 1 to 2, advertised from 1, flexible from 0,
        ShareAcknowledgeRequest => ShareAcknowledgeResponse;
    AddRaftVoter = 80, served 0 to 1, advertised from 0, flexible from 0,
        AddRaftVoterRequest => AddRaftVoterResponse;
    RemoveRaftVoter = 81, served 0 to 0, advertised from 0, flexible from 0,
        RemoveRaftVoterRequest => RemoveRaftVoterResponse;
    DescribeShareGroupOffsets = 90, served 0 to 1, advertised from 0, flexible from 0,
        DescribeShareGroupOffsetsRequest => DescribeShareGroupOffsetsResponse;
    AlterShareGroupOffsets = 91, served 0 to 0, advertised from 0, flexible from 0,
        AlterShareGroupOffsetsRequest => AlterShareGroupOffsetsResponse;
    DeleteShareGroupOffsets = 92, served 0 to 0, advertised from 0, flexible from 0,
        DeleteShareGroupOffsetsRequest => DeleteShareGroupOffsetsResponse;
    UnregisterController = 94, served 0 to 0, advertised from 0, flexible from 0,
        UnregisterControllerRequest => UnregisterControllerResponse;
}
