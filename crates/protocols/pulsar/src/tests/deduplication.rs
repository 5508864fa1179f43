//! Sequence numbers outlive the messages that had them, and the leader that stored these.

use thetis_types::Offset;

use super::fencing::write;
use super::*;
use crate::policies::Kind;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_leader_knows_the_sequence_numbers_of_deleted_messages() {
    let mut cluster = Cluster::new().await;
    let (front, stream) = (&cluster.fronts[0], cluster.partition(0).stream.clone());
    let enable = |all: &mut crate::policies::Policies| {
        all.insert("deduplicationEnabled".into(), true.into());
    };
    front.policies.change(Kind::Topic, &name("t").to_string(), enable).unwrap();
    write(&cluster, 0, 3).await;
    front
        .catalog
        .trimmer
        .delete_records(&front.catalog.get("t").unwrap(), &stream, Offset(3))
        .unwrap();
    cluster.shards.serve(0, 1);

    let mut client = cluster.client(1).await;
    let response = client.ask(Command::Producer(Box::new(producer("p")))).await;
    assert!(matches!(response, Command::ProducerSuccess(it) if it.last_sequence_id == Some(2)));
    for sequence in [2, 3] {
        client.send(sequence).await;
        assert!(matches!(client.response().await, Command::SendReceipt(_)));
    }
    assert_eq!(cluster.partition(1).stream.committed_end(), Offset(4));
}
