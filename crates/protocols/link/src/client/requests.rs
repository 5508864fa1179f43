//! Builds the requests, and parts of requests, that both the client and links send.

use thetis_kafka::wire::{
    DescribeConfigsRequest, DescribeConfigsResource, FetchPartition, FetchTopic, MetadataRequest,
    MetadataRequestTopic,
};

/// Asks for these topics, or for all, without creating any.
pub(crate) fn metadata(names: Option<Vec<&str>>) -> MetadataRequest {
    let topic = |name: &str| MetadataRequestTopic { name: Some(name.into()), ..Default::default() };
    let topics = names.map(|names| names.into_iter().map(topic).collect());
    MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() }
}

/// Asks for the settings of resources of one kind: all, or those of `keys`.
pub(crate) fn configs(kind: i8, names: &[&str], keys: Option<&[&str]>) -> DescribeConfigsRequest {
    let resources = names.iter().map(|name| DescribeConfigsResource {
        resource_type: kind,
        resource_name: (*name).to_owned(),
        configuration_keys: keys.map(|keys| keys.iter().map(|it| (*it).into()).collect()),
    });
    DescribeConfigsRequest { resources: resources.collect(), ..Default::default() }
}

/// Asks for up to `bytes_max` of each partition in `offsets`, from its offset on.
pub(crate) fn fetch_topic(name: &str, offsets: &[(i32, i64)], bytes_max: i32) -> FetchTopic {
    let partitions = offsets.iter().map(|&(partition, fetch_offset)| FetchPartition {
        partition,
        fetch_offset,
        partition_max_bytes: bytes_max,
        ..FetchPartition::default()
    });
    FetchTopic { topic: name.to_owned(), partitions: partitions.collect(), ..Default::default() }
}
