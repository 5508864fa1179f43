//! The requests that a link makes of its source, apart from the fetches. Each is made once: the callers have their own pace.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::de::DeserializeOwned;
use thetis_access::Operation;
use thetis_catalog::Origin;
use thetis_kafka::wire::{
    AUTHORIZED_OPERATIONS_UNKNOWN, ApiKey, Call, DescribeConfigsResult, ErrorCode, MetadataTopic,
    Request, Uuid,
};
use thetis_net::Address;
use thetis_types::{ColdSort, map_of};

use crate::client::{Client, ClientError, RESOURCE_TOPIC, Target, requests};
use crate::fault::Fault;
use crate::here::{Cluster, PartitionName};

/// Topics in one DescribeConfigs.
const DESCRIBED_MAX: usize = 100;

/// What ends the id of a topic whose source is a Thetis that gives out its entries as they are stored.
const SITE_MARK: &str = "/site";

/// The id that a copy keeps of its source topic.
pub(crate) fn source_id(id: Uuid, is_site: bool) -> String {
    format!("{id}{}", if is_site { SITE_MARK } else { "" })
}

/// Whether a kept id is that of a topic at a second site.
pub(crate) fn is_site(source_id: &str) -> bool {
    source_id.ends_with(SITE_MARK)
}

/// Whether the source has told that the link may not do this.
pub(crate) fn lacks(operations: i32, operation: Operation) -> bool {
    operations != AUTHORIZED_OPERATIONS_UNKNOWN && operations & (1 << operation as i32) == 0
}

/// The source's topics, by name.
pub(crate) struct Listing {
    pub(crate) cluster_id: Option<String>,
    pub(crate) topics: BTreeMap<String, MetadataTopic>,
}

impl Listing {
    /// The topic `name`, if it is still the one with this kept id. A source that has got ids since cannot tell.
    pub(crate) fn same(&self, name: &str, kept: &str) -> Option<&MetadataTopic> {
        let is_kept = |id| source_id(id, is_site(kept)) == kept;
        let topic = self.topics.get(name).filter(|it| it.error_code == ErrorCode::None);
        topic.filter(|it| is_kept(it.topic_id) || is_kept(Uuid::ZERO))
    }

    /// The source of a copy that has the same name.
    pub(crate) fn source_of(&self, copy: &thetis_catalog::Topic) -> Option<&MetadataTopic> {
        copy.origin().and_then(|Origin { source_id, .. }| self.same(&copy.name, source_id))
    }

    /// All partitions of its topics, by their leaders.
    pub(crate) fn by_leader(&self) -> BTreeMap<i32, Vec<PartitionName>> {
        let mut all = BTreeMap::<i32, Vec<_>>::new();
        for (name, topic) in &self.topics {
            for it in topic.partitions.iter().filter(|it| it.leader_id >= 0) {
                all.entry(it.leader_id).or_default().push((name.clone(), it.partition_index));
            }
        }
        all
    }
}

/// Connections to the source. All its functions block.
pub(crate) struct Source {
    pub(crate) client: Client,
}

impl Source {
    /// Connects when it is first asked. Until it lists topics, only this broker is asked, under any id.
    pub(crate) fn at(target: &Target, address: Address) -> Source {
        Source { client: Client::unconnected(address, target.clone()) }
    }

    /// These topics, or all that the link may describe.
    pub(crate) fn list(&mut self, names: Option<Vec<&str>>) -> Result<Listing, ClientError> {
        self.list_with(names, false)
    }

    /// The same, perhaps with what the link may do to each.
    pub(crate) fn list_with(
        &mut self,
        names: Option<Vec<&str>>,
        with_rights: bool,
    ) -> Result<Listing, ClientError> {
        let mut request = requests::metadata(names);
        request.include_topic_authorized_operations = with_rights;
        let response = self.client.ask_metadata(&request)?;
        let topics = response.topics.into_iter().filter_map(|mut topic| {
            topic.partitions.cold_sort_by_key(|it| it.partition_index);
            topic.error_code = as_unknown(topic.error_code);
            Some((topic.name.clone()?, topic))
        });
        Ok(Listing { cluster_id: response.cluster_id, topics: map_of(topics) })
    }

    /// The offsets of all partitions of `listing` at a timestamp of the protocol. One that is refused is left out.
    pub(crate) fn offsets(
        &mut self,
        listing: &Listing,
        timestamp: i64,
        is_committed: bool,
    ) -> Result<BTreeMap<PartitionName, i64>, Fault> {
        let mut offsets = BTreeMap::new();
        for (leader, partitions) in listing.by_leader() {
            offsets.extend(self.offsets_on(leader, &partitions, timestamp, is_committed)?);
        }
        Ok(offsets)
    }

    /// Shows `visit` the settings of each topic: all, or those of `keys`. Any node is asked, unless one is named.
    pub(crate) fn describe(
        &mut self,
        node: Option<i32>,
        topics: &[&str],
        keys: Option<&[&str]>,
        mut visit: impl FnMut(DescribeConfigsResult) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        for topics in topics.chunks(DESCRIBED_MAX) {
            let request = requests::configs(RESOURCE_TOPIC, topics, keys);
            let response = match node {
                Some(node) => self.client.ask_node(node, &request, i16::MAX, Duration::ZERO),
                None => self.client.ask(&request),
            };
            for result in response?.results {
                visit(DescribeConfigsResult {
                    error_code: as_unknown(result.error_code),
                    ..result
                })?;
            }
        }
        Ok(())
    }
}

/// A name that only Pulsar allows is invalid to Kafka's protocol while no topic has it.
fn as_unknown(code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::InvalidTopicException => ErrorCode::UnknownTopicOrPartition,
        other => other,
    }
}

/// The JSON that a second site has told under `key`, in pieces; `None` if the source is none.
pub(crate) fn told<T: DeserializeOwned>(
    result: &DescribeConfigsResult,
    key: &str,
) -> Result<Option<T>, Fault> {
    let what = || format!("read the settings of {}", result.resource_name);
    ClientError::check(result.error_code, result.error_message.as_deref(), what)?;
    let pieces = result.configs.iter().filter(|it| it.name == key);
    let json = String::from_iter(pieces.filter_map(|it| it.value.as_deref()));
    Ok((!json.is_empty()).then(|| serde_json::from_str(&json)).transpose()?)
}

impl Cluster for Source {
    fn ask<R>(&mut self, node: i32, version_max: i16, request: R) -> Result<R::Response, Fault>
    where
        R: Call<Response: Default + Send> + Into<Request> + Send + Sync + 'static,
    {
        Ok(self.client.ask_node(node, &request, version_max, Duration::ZERO)?)
    }

    fn speaks(&mut self, node: i32, api: ApiKey, version: i16) -> Result<bool, Fault> {
        Ok(self.client.speaks(node, api, version)?)
    }
}
