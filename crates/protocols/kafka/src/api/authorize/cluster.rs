//! Requests that need a right to the cluster, and whose responses repeat a denial for each of their parts.

use super::{Asker, CLUSTER_DENIED as DENIED, Verdict};
use crate::wire::{
    AlterClientQuotasRequest, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsRequest,
    AlterUserScramCredentialsRequest, AlteredClientQuotas, AlteredScramUser, Call,
    CreateAclsRequest, DeleteAclsRequest, PartitionOutcome, WriteTxnMarkersRequest,
    WrittenTxnMarker, WrittenTxnMarkerTopic,
};

/// Without the right, `deny` fills an empty response.
fn of_cluster<R: Call>(caller: &Asker, request: R, deny: fn(R, &mut R::Response)) -> Verdict {
    if caller.require_cluster().is_ok() {
        return Verdict::Granted(request.into());
    }
    let mut response = R::Response::default();
    deny(request, &mut response);
    Verdict::Denied(response.into())
}

fn denied_partitions(indexes: Vec<i32>) -> Vec<PartitionOutcome> {
    let denied = |partition_index| PartitionOutcome { partition_index, error_code: DENIED };
    indexes.into_iter().map(denied).collect()
}

pub(super) fn create_acls(caller: Asker, request: CreateAclsRequest) -> Verdict {
    of_cluster(&caller, request, |request, response| {
        response.results = vec![DENIED.into(); request.creations.len()];
    })
}

pub(super) fn delete_acls(caller: Asker, request: DeleteAclsRequest) -> Verdict {
    of_cluster(&caller, request, |request, response| {
        response.filter_results = vec![DENIED.into(); request.filters.len()];
    })
}

pub(super) fn alter_quotas(caller: Asker, request: AlterClientQuotasRequest) -> Verdict {
    of_cluster(&caller, request, |request, response| {
        for entry in request.entries {
            response.entries.push(AlteredClientQuotas { entity: entry.entity, ..DENIED.into() });
        }
    })
}

pub(super) fn alter_users(caller: Asker, request: AlterUserScramCredentialsRequest) -> Verdict {
    of_cluster(&caller, request, |request, response| {
        let names = request.deletions.into_iter().map(|it| it.name);
        let names = names.chain(request.upsertions.into_iter().map(|it| it.name));
        response.results = names.map(|user| AlteredScramUser { user, ..DENIED.into() }).collect();
    })
}

pub(super) fn move_between_log_dirs(caller: Asker, request: AlterReplicaLogDirsRequest) -> Verdict {
    of_cluster(&caller, request, |request, response| {
        let topics = request.dirs.into_iter().flat_map(|directory| directory.topics);
        response.results.extend(topics.map(|topic| AlterReplicaLogDirTopicResult {
            topic_name: topic.name,
            partitions: denied_partitions(topic.partitions),
        }));
    })
}

pub(super) fn write_markers(caller: Asker, request: WriteTxnMarkersRequest) -> Verdict {
    of_cluster(&caller, request, |request, response| {
        response.markers.extend(request.markers.into_iter().map(|marker| WrittenTxnMarker {
            producer_id: marker.producer_id,
            topics: Vec::from_iter(marker.topics.into_iter().map(|topic| WrittenTxnMarkerTopic {
                name: topic.name,
                partitions: denied_partitions(topic.partition_indexes),
            })),
        }));
    })
}
