//! What deleting topics costs the coordinators of groups.

use std::time::Duration;

use thetis_catalog::View;
use tokio::task::block_in_place;

use super::*;
use crate::tests::fetch::create;

/// Each topic cost a write, or a confirmation of the leader, for each partition of the offsets topic.
#[tokio::test(flavor = "multi_thread")]
async fn the_offsets_of_many_topics_go_with_one_write() {
    let cluster = Cluster::new();
    let at = cluster.coordinator(0).await.unwrap();
    let (coordinator, other) = (&cluster.nodes[at], &cluster.nodes[1 - at]);
    let names = Vec::from_iter((0..200).map(|index| format!("t{index}")));
    let topics = names.iter().map(|name| {
        create(other, name);
        let partitions = vec![OffsetCommitPartition { committed_offset: 5, ..Default::default() }];
        OffsetCommitTopic { name: name.clone(), partitions, ..Default::default() }
    });
    let request = OffsetCommitRequest {
        group_id: GROUP.into(),
        generation_id_or_member_epoch: -1,
        topics: topics.collect(),
        ..OffsetCommitRequest::default()
    };
    cluster.ask(at, request, 8).await;
    let committed = || {
        let (mut log, mut topics) = (None, Vec::new());
        coordinator.groups.each_committed(|stream, _, topic, _, _| {
            log.get_or_insert_with(|| stream.clone());
            topics.push(topic.to_owned());
        });
        (log.unwrap(), topics)
    };
    assert_eq!(committed().1.len(), names.len());

    // Those that stay lie between the others.
    let (mut kept, gone): (Vec<&str>, Vec<&str>) =
        names.iter().map(String::as_str).partition(|name| name.ends_with(['0', '5']));
    assert!(block_in_place(|| other.catalog.delete_all(&gone)).iter().all(Result::is_ok));
    let (log, left) = committed();
    kept.sort_unstable();
    assert_eq!(left, kept);
    // Besides the commit. The coordinator's node may also remove some when it hears of the deletions.
    let writes = log.headers(thetis_types::Offset(0), names.len()).unwrap().len() - 1;
    assert!(writes < gone.len(), "{writes} writes");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_coordinator_is_asked_before_another_has_responded() {
    let cluster = Cluster::new();
    cluster.coordinator(0).await.unwrap();
    cluster.create(0, -1).await;
    let catalog = cluster.nodes[0].catalog.clone();
    let offsets = catalog.get(OFFSETS_TOPIC).unwrap();
    let remote = offsets.partitions.iter().filter(|it| it.here().is_none()).count();
    assert!(remote > 1);
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut view = View::clone(&catalog.view());
    let address = ("127.0.0.1".to_owned(), silent.local_addr().unwrap().port());
    view.nodes.get_mut(&1).unwrap().kafka_nodes = Some(address);
    catalog.set_view(view);

    let deletion = tokio::task::spawn_blocking(move || catalog.delete(TOPIC));
    let mut calls = Vec::new();
    for _ in 0..remote {
        let call = tokio::time::timeout(Duration::from_secs(60), silent.accept()).await;
        calls.push(call.expect("each coordinator is called").unwrap());
    }
    drop(calls);
    deletion.await.unwrap().unwrap();
}
