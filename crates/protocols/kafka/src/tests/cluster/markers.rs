//! Markers whose coordinator or partition moves, or whose response is lost.

use std::sync::Arc;

use bytes::BytesMut;
use thetis_catalog::View;
use thetis_types::ShardId;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};

use super::{Cluster, TOPIC};
use crate::Broker;
use crate::coordinator::partition_of;
use crate::tests::transactions::{ID, add, ask, begin, end, produce, seen};
use crate::transaction::Producer;
use crate::wire::{
    ApiKey, EndTxnRequest, ErrorCode, FRAME_BYTES_MAX, Request, RequestHeader,
    WriteTxnMarkersRequest, split_frame,
};

/// A transaction that is committed, and whose marker for a partition of the other node is held up in the network.
struct Stalled {
    cluster: Cluster,
    /// The shard of the coordinator, which is also the number of its first node.
    shard: usize,
    partition: i32,
    producer: Producer,
    marker: WriteTxnMarkersRequest,
    /// The coordinator waits for a response on it.
    connection: TcpStream,
    /// The view with the right addresses.
    view: View,
}

impl Stalled {
    async fn new() -> Stalled {
        let cluster = Cluster::new();
        cluster.create(0, -1).await;
        let first = &cluster.nodes[0];
        let log = tokio::task::block_in_place(|| first.transactions.coordinators.topic()).unwrap();
        let place = partition_of(ID, log.partitions.len());
        let shard = log.partitions[place].id().shard().0 as usize;
        let other = u32::try_from(1 - shard).unwrap();
        let topic = first.catalog.get(TOPIC).unwrap();
        let partition = topic.partitions.iter().position(|it| it.id().shard().0 == other).unwrap();
        let partition = i32::try_from(partition).unwrap();
        let coordinator = &cluster.nodes[shard];
        let producer = begin(coordinator).await;
        add(coordinator, producer, vec![partition]).await;
        assert_eq!(produce(&cluster.nodes[1 - shard], producer, partition, 0).await.base_offset, 0);

        let trap = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let view = View::clone(&coordinator.catalog.view());
        let mut diverted = view.clone();
        let address = ("127.0.0.1".to_owned(), trap.local_addr().unwrap().port());
        diverted.nodes.get_mut(&other).unwrap().kafka_nodes = Some(address);
        coordinator.catalog.set_view(diverted);
        let commit = EndTxnRequest {
            transactional_id: ID.into(),
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            committed: true,
        };
        assert_eq!(ask(coordinator, 3, commit).await.error_code, ErrorCode::None);
        let mut connection = trap.accept().await.unwrap().0;
        let marker = read_marker(&mut connection).await;
        Stalled { cluster, shard, partition, producer, marker, connection, view }
    }
}

async fn read_marker(connection: &mut TcpStream) -> WriteTxnMarkersRequest {
    let mut buffer = BytesMut::new();
    loop {
        if let Some(frame) = split_frame(&mut buffer, FRAME_BYTES_MAX).unwrap() {
            let (header, body) = RequestHeader::decode(frame).unwrap();
            match Request::decode(ApiKey::WriteTxnMarkers, header.api_version, body).unwrap() {
                Request::WriteTxnMarkers(request) => return request,
                other => panic!("{other:?}"),
            }
        }
        assert_ne!(connection.read_buf(&mut buffer).await.unwrap(), 0);
    }
}

/// Opens the producer's second transaction, once the first is complete.
async fn open_next(coordinator: &Arc<Broker>, leader: &Arc<Broker>, producer: Producer, at: i32) {
    while add(coordinator, producer, vec![at]).await != ErrorCode::None {}
    assert_eq!(produce(leader, producer, at, 1).await.base_offset, 2);
}

async fn deliver(leader: &Arc<Broker>, marker: WriteTxnMarkersRequest) -> ErrorCode {
    ask(leader, 1, marker).await.markers[0].topics[0].partitions[0].error_code
}

#[tokio::test(flavor = "multi_thread")]
async fn the_marker_of_a_deposed_coordinator_is_refused_also_by_the_next_leader() {
    let Stalled { mut cluster, shard, partition, producer, marker, connection, .. } =
        Stalled::new().await;
    let other = 1 - shard;
    cluster.shards.serve(shard, u32::try_from(other).unwrap());
    let coordinator = cluster.nodes[other].clone();
    open_next(&coordinator, &coordinator, producer, partition).await;
    cluster.shards.serve(other, u32::try_from(shard).unwrap());
    let leader = &cluster.nodes[shard];
    // The deposed coordinator would now try again, on its own node.
    drop(connection);
    assert_eq!(deliver(leader, marker).await, ErrorCode::TransactionCoordinatorFenced);
    end(&coordinator, producer, false).await;
    assert_eq!(seen(leader, partition).await, (vec![0, 1, 2, 3], vec![2], 4));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_marker_that_its_coordinator_gave_up_on_is_refused() {
    let Stalled { cluster, shard, partition, producer, marker, connection, view } =
        Stalled::new().await;
    let coordinator = &cluster.nodes[shard];
    let leader = &cluster.nodes[1 - shard];
    coordinator.catalog.set_view(view);
    drop(connection);
    open_next(coordinator, leader, producer, partition).await;
    assert_eq!(deliver(leader, marker).await, ErrorCode::TransactionCoordinatorFenced);
    end(coordinator, producer, false).await;
    assert_eq!(seen(leader, partition).await, (vec![0, 1, 2, 3], vec![2], 4));
}

/// The connection stays open and silent, as that of a frozen node does.
#[tokio::test(flavor = "multi_thread")]
async fn a_marker_follows_its_partition_to_the_next_leader() {
    let Stalled { mut cluster, shard, partition, producer, marker, mut connection, .. } =
        Stalled::new().await;
    cluster.shards.serve(1 - shard, u32::try_from(shard).unwrap());
    let node = &cluster.nodes[shard];
    open_next(node, node, producer, partition).await;
    assert_eq!(connection.read(&mut [0]).await.unwrap(), 0, "the call was given up");
    assert_eq!(deliver(node, marker).await, ErrorCode::TransactionCoordinatorFenced);
    assert_eq!(seen(node, partition).await, (vec![0, 1], vec![], 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_is_given_up_because_its_node_no_longer_leads() {
    let mut cluster = Cluster::new();
    cluster.create(0, -1).await;
    let node = cluster.nodes[0].clone();
    let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut view = View::clone(&node.catalog.view());
    let address = ("127.0.0.1".to_owned(), frozen.local_addr().unwrap().port());
    view.nodes.get_mut(&1).unwrap().kafka_nodes = Some(address);
    node.catalog.set_view(view);
    let call = tokio::spawn(async move {
        node.peers.ask(ShardId(1).first_stream(), 1, &WriteTxnMarkersRequest::default()).await
    });
    let mut connection = frozen.accept().await.unwrap().0;
    read_marker(&mut connection).await;
    cluster.shards.leave(1);
    let error = call.await.unwrap().unwrap_err().to_string();
    assert_eq!(error, "the leader has not responded: node 1 no longer leads");
}
