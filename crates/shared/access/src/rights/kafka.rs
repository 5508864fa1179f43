//! The rows of the Kafka protocol, by the number of the API. They ask for what Apache Kafka asks for.

use super::{Protocol, Right, Row, cluster, group, topic, transaction};
use crate::Operation::{
    Alter, AlterConfigs, ClusterAction, Create, Delete, Describe, DescribeConfigs, IdempotentWrite,
    Read, Write,
};

const fn row(name: &'static str, needs: &'static [Right]) -> Row {
    Row::new(Protocol::Kafka, name, needs)
}

pub(super) const ROWS: &[Row] = &[
    row("Produce", &[topic(Write), transaction(Write)]),
    row("Fetch", &[topic(Read)]),
    row("ListOffsets", &[topic(Describe)]),
    row("Metadata", &[topic(Describe)])
        .note("creating a topic needs what `CreateTopics` needs, and is a change"),
    row("OffsetCommit", &[group(Read), topic(Read)])
        .note("from outside the group it is a change, ten times on a connection"),
    row("OffsetFetch", &[group(Describe), topic(Describe)]),
    row("FindCoordinator", &[group(Describe), transaction(Describe)]),
    row("JoinGroup", &[group(Read)]),
    row("Heartbeat", &[group(Read)]),
    row("LeaveGroup", &[group(Read)]),
    row("SyncGroup", &[group(Read)]),
    row("DescribeGroups", &[group(Describe)]),
    row("ListGroups", &[group(Describe)]).or_cluster(Describe).lists(),
    row("SaslHandshake", &[]),
    row("ApiVersions", &[]),
    row("CreateTopics", &[topic(Create)])
        .or_cluster(Create)
        .changes()
        .note("the settings in the response need DescribeConfigs"),
    row("DeleteTopics", &[topic(Delete)]).changes(),
    row("DeleteRecords", &[topic(Delete)]).changes(),
    row("InitProducerId", &[transaction(Write), cluster(IdempotentWrite)])
        .note("the second only without a transactional id; Write on any topic does as well"),
    row("OffsetForLeaderEpoch", &[topic(Describe)]),
    row("AddPartitionsToTxn", &[transaction(Write), topic(Write), cluster(ClusterAction)])
        .note("the first two up to version 3, then the third"),
    row("AddOffsetsToTxn", &[transaction(Write), group(Read)]),
    row("EndTxn", &[transaction(Write)]),
    row("WriteTxnMarkers", &[cluster(ClusterAction)]).or_cluster(Alter).changes(),
    row("TxnOffsetCommit", &[transaction(Write), group(Read), topic(Read)]),
    row("DescribeAcls", &[cluster(Describe)]),
    row("CreateAcls", &[cluster(Alter)]).changes(),
    row("DeleteAcls", &[cluster(Alter)]).changes(),
    row(
        "DescribeConfigs",
        &[topic(DescribeConfigs), group(DescribeConfigs), cluster(DescribeConfigs)],
    ),
    row("AlterConfigs", &[topic(AlterConfigs), group(AlterConfigs), cluster(AlterConfigs)])
        .changes(),
    row("AlterReplicaLogDirs", &[cluster(Alter)]).changes(),
    row("DescribeLogDirs", &[cluster(Describe)]),
    row("SaslAuthenticate", &[]),
    row("CreatePartitions", &[topic(Alter)]).changes(),
    row("CreateDelegationToken", &[]).note("refused to everybody"),
    row("RenewDelegationToken", &[]).note("refused to everybody"),
    row("ExpireDelegationToken", &[]).note("refused to everybody"),
    row("DescribeDelegationToken", &[]).note("refused to everybody"),
    row("DeleteGroups", &[group(Delete)]).changes(),
    row("ElectLeaders", &[cluster(Alter)]).changes(),
    row(
        "IncrementalAlterConfigs",
        &[topic(AlterConfigs), group(AlterConfigs), cluster(AlterConfigs)],
    )
    .changes(),
    row("AlterPartitionReassignments", &[cluster(Alter)]).changes(),
    row("ListPartitionReassignments", &[cluster(Describe)]),
    row("OffsetDelete", &[group(Delete), topic(Read)]).changes(),
    row("DescribeClientQuotas", &[cluster(DescribeConfigs)]),
    row("AlterClientQuotas", &[cluster(AlterConfigs)]).changes(),
    row("DescribeUserScramCredentials", &[cluster(Describe)]),
    row("AlterUserScramCredentials", &[cluster(Alter)]).changes(),
    row("DescribeQuorum", &[cluster(Describe)]),
    row("UpdateFeatures", &[cluster(Alter)]).changes(),
    row("DescribeCluster", &[]),
    row("DescribeProducers", &[topic(Read)]),
    row("UnregisterBroker", &[cluster(Alter)]).changes(),
    row("DescribeTransactions", &[transaction(Describe)]),
    row("ListTransactions", &[transaction(Describe)]).lists(),
    row("ConsumerGroupHeartbeat", &[group(Read), topic(Describe)])
        .note("a pattern matches only topics with that right"),
    row("ConsumerGroupDescribe", &[group(Describe), topic(Describe)])
        .note("the topics are those of the members"),
    row("ListConfigResources", &[cluster(DescribeConfigs)]),
    row("DescribeTopicPartitions", &[topic(Describe)]),
    row("ShareGroupHeartbeat", &[group(Read), topic(Describe)]),
    row("ShareGroupDescribe", &[group(Describe), topic(Describe)])
        .note("the topics are those of the members"),
    row("ShareFetch", &[group(Read), topic(Read)]),
    row("ShareAcknowledge", &[group(Read), topic(Read)]),
    row("AddRaftVoter", &[]).note("refused to everybody"),
    row("RemoveRaftVoter", &[]).note("refused to everybody"),
    row("DescribeShareGroupOffsets", &[group(Describe), topic(Describe)])
        .note("other topics are left out"),
    row("AlterShareGroupOffsets", &[group(Read), topic(Read)]).changes(),
    row("DeleteShareGroupOffsets", &[group(Delete), topic(Read)]).changes(),
    row("UnregisterController", &[]).note("refused to everybody"),
];
