//! Names of topics that differ only in `.` and `_`.

use std::sync::Arc;

use super::fetch::{broker, create};
use super::transactions::ask;
use crate::Broker;
use crate::wire::*;

/// Which of the topics of one request are created.
async fn created(broker: &Arc<Broker>, names: &[&str]) -> Vec<bool> {
    let topic = |name: &&str| CreatableTopic {
        name: (*name).to_owned(),
        num_partitions: 1,
        replication_factor: 1,
        ..CreatableTopic::default()
    };
    let request =
        CreateTopicsRequest { topics: names.iter().map(topic).collect(), ..Default::default() };
    let is_created = |topic: CreatableTopicResult| match topic.error_code {
        ErrorCode::InvalidTopicException => false,
        ErrorCode::None => true,
        other => panic!("{other:?}"),
    };
    ask(broker, 7, request).await.topics.into_iter().map(is_created).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_second_of_two_names_that_collide_is_refused() {
    let broker = &broker();
    create(broker, "x.y_z");
    assert_eq!(
        created(broker, &["x_y_z", "x_y", "x_y_z2", "x-y_z"]).await,
        [false, true, true, true]
    );
    assert_eq!(created(broker, &["x.y.z", "_a.", ".a_"]).await, [false, true, false]);
    let topic = MetadataRequestTopic { name: Some("x_y.z".into()), ..Default::default() };
    let request = MetadataRequest {
        topics: Some(vec![topic]),
        allow_auto_topic_creation: true,
        ..MetadataRequest::default()
    };
    assert_eq!(
        ask(broker, 12, request).await.topics[0].error_code,
        ErrorCode::InvalidTopicException
    );
    tokio::task::block_in_place(|| broker.catalog.delete("x.y_z")).unwrap();
    assert_eq!(created(broker, &["x_y_z"]).await, [true]);
}
