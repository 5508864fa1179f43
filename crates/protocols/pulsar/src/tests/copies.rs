//! Topics that a link copies from another cluster.

use thetis_catalog::{Format, Origin, TopicSpec};
use thetis_cursor::Cursor;
use thetis_types::Offset;
use tokio::task::block_in_place;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_truncate_leaves_the_backlog_of_subscriptions() {
    let cluster = Cluster::new().await;
    let catalog = &cluster.fronts[0].catalog;
    let configs = [Origin { link: "l", source_id: "1" }.setting()].into();
    let copy = TopicSpec { name: "t".into(), partitions: 1, format: Format::Pulsar, configs };
    let topic = block_in_place(|| catalog.create_copies(vec![copy])).remove(0).unwrap();
    cluster.store(0, "key", "value", None);
    let partition = cluster.partition(0);
    partition.subscribe("s", true, || Ok(Offset(0))).await.unwrap();
    let path = "/admin/v2/persistent/public/default/t/truncate";

    let (status, body) = cluster.request("user", None, "DELETE", path).await;
    assert!(status == 400 && body.contains("read-only copy"), "{status} {body}");
    assert_eq!(partition.stream.trim_offset(), Offset(0));
    assert_eq!(partition.with_cursor("s", Cursor::mark), Some(Offset(0)));

    // The same request skips the backlog once it is allowed.
    block_in_place(|| catalog.open_copies(&[topic])).unwrap();
    let (status, body) = cluster.request("user", None, "DELETE", path).await;
    assert_eq!(status, 204, "{body}");
    assert_eq!(partition.with_cursor("s", Cursor::mark), Some(Offset(1)));
}
