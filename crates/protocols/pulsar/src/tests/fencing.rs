//! A leader that was replaced and does not know it, stale policies, and too few replicas.

use std::sync::atomic::Ordering;

use thetis_catalog::{
    Deletion, Format, HookError, Restoring, SitePolicies, SiteState as _, TopicHooks, TopicSpec,
};
use thetis_cursor::Cursor;
use thetis_meta::{Key, KeyRange, Write};
use thetis_types::{Offset, OffsetRange};

use super::*;
use crate::compaction;
use crate::hooks::forget_name;
use crate::permissions::{Grants, Scope};
use crate::policies::Kind;
use crate::transactions::{Part, PendingAcks, acks_in, acks_key};
use crate::upkeep::enforce_backlog;
use crate::wire::AccessMode;

const NOT_READY: Option<ServerError> = Some(ServerError::ServiceNotReady);

fn exclusive(name: &str, mode: AccessMode, topic_epoch: Option<u64>) -> Command {
    Command::Producer(Box::new(wire::Producer {
        producer_access_mode: Some(mode.into()),
        topic_epoch,
        ..producer(name)
    }))
}

/// Has a node store so many messages in the topic "t".
pub(super) async fn write(cluster: &Cluster, node: usize, count: u64) {
    let mut client = cluster.producer(node).await;
    for sequence in 0..count {
        client.send(sequence).await;
        assert!(matches!(client.response().await, Command::SendReceipt(_)));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_gives_no_response_from_memory() {
    let mut cluster = Cluster::new().await;
    let mut client = cluster.client(0).await;
    assert!(matches!(client.ask(subscribe("t")).await, Command::Success(_)));
    cluster.shards.depose(0);
    let requests = [
        Command::GetLastMessageId(wire::OfConsumer { consumer_id: 7, ..Default::default() }),
        Command::ConsumerStats(wire::ConsumerStats { consumer_id: 7, request_id: 0 }),
        Command::Seek(wire::Seek {
            consumer_id: 7,
            message_publish_time: Some(0),
            ..Default::default()
        }),
        Command::Unsubscribe(wire::OfConsumer { consumer_id: 7, ..Default::default() }),
        Command::Producer(Box::new(producer("p"))),
        // Any other is redirected.
        Command::LookupTopic(wire::LookupTopic {
            topic: "t".into(),
            authoritative: Some(true),
            ..Default::default()
        }),
        subscribe("t"),
    ];
    for (index, request) in requests.into_iter().enumerate() {
        client.socket.write_all(&request.frame(0)).await.unwrap();
        assert_eq!(error_of(&client.response().await), NOT_READY, "request {index}");
    }
    assert!(cluster.fronts[0].partitions.confirmed(&name("t")).is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cursors_of_a_shard_that_has_left_are_dropped() {
    let cluster = Cluster::new().await;
    assert!(matches!(cluster.client(0).await.ask(subscribe("t")).await, Command::Success(_)));
    let front = &cluster.fronts[0];
    let (shard, cursors) = front.cursors.loaded().pop_first().unwrap();
    tokio::task::block_in_place(|| front.catalog.leave(shard));
    assert!(front.cursors.loaded().is_empty());
    let holders = Arc::strong_count(&cursors);
    tokio::task::block_in_place(|| front.cursors.forget_former_parts());
    assert!(Arc::strong_count(&cursors) < holders);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_sends_its_clients_on() {
    let mut cluster = Cluster::new().await;
    let mut consumer = cluster.client(0).await;
    assert!(matches!(consumer.ask(subscribe("t")).await, Command::Success(_)));
    let mut producer = cluster.producer(0).await;
    let mut waiting = cluster.client(0).await;
    waiting.ask(exclusive("w", AccessMode::WaitForExclusive, None)).await;
    cluster.shards.depose(0);
    assert!(matches!(consumer.receive().await, Command::CloseConsumer(_)));
    assert!(matches!(producer.receive().await, Command::CloseProducer(_)));
    assert_eq!(error_of(&waiting.receive().await), NOT_READY);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fenced_producer_stays_fenced_on_the_next_leader() {
    let mut cluster = Cluster::new().await;
    for (name, epoch) in [("old", 0), ("new", 1)] {
        let request = exclusive(name, AccessMode::ExclusiveWithFencing, None);
        let response = cluster.client(0).await.ask(request).await;
        assert!(matches!(response, Command::ProducerSuccess(it) if it.topic_epoch == Some(epoch)));
    }
    cluster.shards.serve(0, 1);
    let mut client = cluster.client(1).await;
    let old = client.ask(exclusive("old", AccessMode::Exclusive, Some(0))).await;
    assert_eq!(error_of(&old), Some(ServerError::ProducerFenced));
    let new = client.ask(exclusive("new", AccessMode::ExclusiveWithFencing, Some(1))).await;
    assert!(matches!(new, Command::ProducerSuccess(it) if it.topic_epoch == Some(1)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_message_gets_no_receipt_if_the_first_was_never_committed() {
    let mut cluster = Cluster::new().await;
    let mut client = cluster.producer(0).await;
    let partition = cluster.partition(0);
    // As if the first had its place, and waited for replicas.
    partition.sequences.lock().get_or_insert_default().note(&metadata(5), Offset(0), 0);
    client.send(5).await;
    assert!(matches!(client.ask(Command::Ping(wire::Nothing {})).await, Command::Pong(_)));
    cluster.shards.serve(0, 1);
    assert_eq!(error_of(&client.response().await), NOT_READY);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_receipt_for_a_repeated_acknowledgement_holds_if_the_first_was_never_written() {
    for (ack_type, entry) in [(0, 0), (crate::acks::CUMULATIVE, 1)] {
        let mut cluster = Cluster::new().await;
        write(&cluster, 0, 3).await;
        let mut consumer = cluster.client(0).await;
        let old = cluster.partition(0).subscribe("s", true, || Ok(Offset(0))).await.unwrap();
        assert!(matches!(consumer.ask(subscribe("t")).await, Command::Success(_)));
        let stream = cluster.fronts[0].catalog.list()[0].here().next().unwrap().clone();
        let cursors = cluster.fronts[0].cursors.of(&stream).unwrap();
        // As if the log had refused the record of the first.
        let position = cursors.get(stream.id(), "s").unwrap();
        drop(position.finish(&[OffsetRange::at(Offset(0), entry + 1)]));
        let message_id =
            vec![wire::MessageId { ledger: stream.id().0, entry, ..Default::default() }];
        let ack = wire::Ack { ack_type, message_id, request_id: Some(1), ..Default::default() };
        let _ = old.acknowledge(&ack).await.unwrap().unwrap().await.unwrap();
        cluster.shards.serve(0, 1);
        let new = cluster.partition(1).subscribe("s", true, || Ok(Offset(0))).await.unwrap();
        assert_eq!(new.with_cursor(Cursor::mark), Offset(entry + 1));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_leaves_the_acknowledgements_of_transactions_alone() {
    let mut cluster = Cluster::new().await;
    write(&cluster, 0, 2).await;
    let id = cluster.fronts[0].transactions.begin("alice", None).unwrap();
    let ledger = cluster.partition(0).ledgers.at(0);
    let ack = |entry| wire::Ack {
        message_id: vec![wire::MessageId { ledger, entry, ..Default::default() }],
        ..Default::default()
    };
    let old = cluster.partition(0).subscribe("s", true, || Ok(Offset(0))).await.unwrap();
    old.acknowledge_in(id, &ack(0)).await.unwrap();
    cluster.shards.depose(0);
    let new = cluster.partition(1).subscribe("s", true, || Ok(Offset(0))).await.unwrap();
    new.acknowledge_in(id, &ack(1)).await.unwrap();
    new.save_pending(id).await.unwrap();
    assert!(old.save_pending(id).await.is_err());
    assert!(old.drop_pending().await.is_err());
    let meta = &*cluster.fronts[0].catalog.environment().meta;
    let stored = acks_in(meta).get(&acks_key(ledger, "s").number(id)).unwrap();
    assert_eq!(stored, Some(PendingAcks { id, ranges: vec![(1, 1)] }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deposed_leader_neither_compacts_nor_forgets_an_abort() {
    let mut cluster = Cluster::new().await;
    let old = cluster.partition(0);
    cluster.shards.depose(0);
    let transactions = &cluster.fronts[1].transactions;
    let id = transactions.begin("alice", None).unwrap();
    let topic = old.name.to_string();
    let part =
        Part { topic, stream: old.ledgers.at(0), subscription: None, start: None, end: None };
    transactions.join(id, "alice", &part).unwrap();
    write(&cluster, 1, 2).await;
    transactions.end(id, "alice", true).unwrap();
    assert!(compaction::compact(&old).is_err());
    cluster.clock.advance(Duration::from_secs(86_400));
    let front = cluster.fronts[0].clone();
    tokio::task::spawn_blocking(move || front.keep_up()).await.unwrap();
    assert!(transactions.get(id).unwrap().is_some(), "its messages would count as committed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_message_expires_by_a_time_to_live_that_was_raised() {
    let cluster = Cluster::new().await;
    write(&cluster, 0, 1).await;
    let (front, partition) = (&cluster.fronts[0], cluster.partition(0));
    partition.subscribe("s", true, || Ok(Offset(0))).await.unwrap();
    let set = |seconds: u64| {
        let change = |all: &mut crate::policies::Policies| {
            drop(all.insert("messageTTL".into(), seconds.into()))
        };
        front.policies.change(Kind::Topic, &partition.name.to_string(), change).unwrap();
        front.policies.applied(&partition.name).unwrap()
    };
    let short = set(1);
    set(60);
    cluster.clock.advance(Duration::from_secs(2));
    let enforce = || {
        tokio::task::block_in_place(|| enforce_backlog(front, &partition, &short)).unwrap();
        partition.needed_from()
    };
    assert_eq!(enforce(), Some(Offset(0)));
    set(1);
    assert_eq!(enforce(), Some(Offset(1)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_is_not_acknowledged_with_too_few_replicas() {
    let cluster = Cluster::new().await;
    let mut client = cluster.producer(0).await;
    let configs = [("min.insync.replicas".to_owned(), "3".to_owned())];
    cluster.fronts[0].catalog.set_configs("t", configs.into()).unwrap();
    client.send(0).await;
    assert!(matches!(client.response().await, Command::SendReceipt(_)));
    let outcomes = [
        (&cluster.shards.reached, ServerError::PersistenceError),
        (&cluster.shards.in_sync, ServerError::ServiceNotReady),
    ];
    for (replicas, error) in outcomes {
        replicas.store(2, Ordering::SeqCst);
        client.send(1).await;
        let Command::SendError(refused) = client.response().await else {
            panic!("it has a receipt")
        };
        assert_eq!(refused.error, i32::from(error));
        assert!(refused.message.contains("3 replicas, and only 2"), "{}", refused.message);
        assert_eq!(cluster.partition(0).stream.committed_end(), Offset(2));
    }
    let again = Command::Producer(Box::new(wire::Producer { epoch: Some(1), ..producer("p") }));
    assert_eq!(error_of(&client.ask(again).await), NOT_READY);
}

/// An accepted producer would send again at once, and its timeout would start anew.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_producer_is_not_connected_again_during_a_session_of_another_writer() {
    let cluster = Cluster::new().await;
    let mut client = cluster.producer(0).await;
    let stream = cluster.partition(0).stream.clone();
    let acquire = || stream.sessions().acquire(Duration::from_secs(600));
    tokio::task::block_in_place(acquire).unwrap();
    client.send(0).await;
    assert!(matches!(client.response().await, Command::SendError(_)));
    let again = Command::Producer(Box::new(wire::Producer { epoch: Some(1), ..producer("p") }));
    assert_eq!(error_of(&client.ask(again).await), NOT_READY);
}

/// Resumes Pulsar's clean-up after another node has finished the deletion, and a successor has got its permissions.
struct LateCleanUp(Arc<Front>, Grants);

impl TopicHooks for LateCleanUp {
    fn name(&self) -> &'static str {
        "late"
    }

    fn deleted(&self, deletion: &Deletion) -> Result<(), HookError> {
        let LateCleanUp(front, grants) = self;
        let meta = &front.catalog.environment().meta;
        let record = meta.range(&KeyRange::under(Key::of("deleted-topic")), 1)?.items.remove(0);
        let _ = meta.write(Write::delete(record.key))?;
        front.permissions.grant(&Scope::topic(&name("t"))?, grants)?;
        Ok(forget_name(front, deletion.topics().next().unwrap(), deletion)?)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_clean_up_revokes_no_permission_of_a_successor() {
    let cluster = Cluster::new().await;
    let front = &cluster.fronts[0];
    let scope = Scope::topic(&name("t")).unwrap();
    let grants: Grants = [("alice".to_owned(), vec!["produce".to_owned()])].into();
    let create_and_delete = || {
        cluster.fronts[0].creator.create(&name("t"), None).unwrap();
        front.permissions.grant(&scope, &grants).unwrap();
        tokio::task::block_in_place(|| front.catalog.delete("t")).unwrap();
        front.permissions.grants(&scope).unwrap()
    };
    assert!(create_and_delete().is_empty());
    let late = Arc::new(LateCleanUp(front.clone(), grants.clone()));
    front.catalog.hooks.register(Arc::<LateCleanUp>::downgrade(&late));
    assert_eq!(create_and_delete(), grants);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_does_not_open_a_name_that_an_older_acl_has_closed() {
    let settings = thetis_access::Settings { allows_without_rules: true, ..Default::default() };
    let cluster = Cluster::with(settings).await;
    let (front, scope) = (&cluster.fronts[0], Scope::topic(&name("t")).unwrap());
    let grants: Grants = [("alice".to_owned(), vec!["produce".to_owned()])].into();
    front.permissions.grant(&scope, &grants).unwrap();
    front.creator.create(&name("t"), None).unwrap();
    tokio::task::block_in_place(|| front.catalog.delete("t")).unwrap();
    assert_eq!(front.permissions.grants(&scope).unwrap(), grants);
}

/// Revokes Bob's permissions while a restore replaces the topic that has taken the name.
struct Revoker(Arc<Front>);

impl TopicHooks for Revoker {
    fn name(&self) -> &'static str {
        "revoker"
    }

    fn deleted(&self, _: &Deletion) -> Result<(), HookError> {
        let none = [("bob".to_owned(), Vec::new())].into();
        Ok(self.0.permissions.grant(&Scope::topic(&name("t"))?, &none)?)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_neither_drops_nor_brings_back_an_acl_that_outlived_its_topic() {
    let cluster = Cluster::new().await;
    let (front, scope) = (&cluster.fronts[0], Scope::topic(&name("t")).unwrap());
    let grants = |roles: &[&str]| {
        Grants::from_iter(roles.iter().map(|it| (it.to_string(), vec!["produce".to_owned()])))
    };
    let (catalog, access) = (&front.catalog, front.settings.access.clone());
    catalog.grace_periods.watch_acls(move |topic| {
        access.state().rules.named(topic).map(|it| (it.to_string(), true)).collect()
    });
    tokio::task::block_in_place(|| {
        let configs = [("thetis.undo.ms".to_owned(), "60000".to_owned())].into();
        catalog
            .create(TopicSpec { name: "t".into(), partitions: 1, format: Format::Kafka, configs })
            .unwrap();
        front.permissions.grant(&scope, &grants(&["alice", "bob"])).unwrap();
        catalog.delete("t").unwrap();
        let kept = catalog.kept_topics().remove(0);
        front.creator.create(&name("t"), None).unwrap();
        front.permissions.grant(&scope, &grants(&["eve"])).unwrap();
        let revoker = Arc::new(Revoker(front.clone()));
        catalog.hooks.register(Arc::<Revoker>::downgrade(&revoker));
        catalog.undo.restore(&kept, Restoring { replaces: true, accepts_acls: false }).unwrap();
    });
    assert_eq!(front.permissions.grants(&scope).unwrap(), grants(&["alice"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_copy_gets_no_policies() {
    let cluster = Cluster::new().await;
    cluster.producer(0).await;
    let (front, owner) = (&cluster.fronts[0], name("t").to_string());
    tokio::task::block_in_place(|| {
        let copy = front.topics.get(&name("t")).unwrap().unwrap();
        let import = |seconds: u32| {
            let topic = [("messageTTL".to_owned(), seconds.into())].into_iter().collect();
            let theirs = SitePolicies { tenant: None, namespace: None, topic };
            front.import_policies(&copy.name, Some(copy.id), &theirs, false, true).unwrap()
        };
        assert!(import(1));
        front.catalog.delete(&copy.name).unwrap();
        assert!(!import(2));
        // As if it were deleted between the look and the write.
        front.policies.change_guarded(Kind::Topic, &owner, Some(copy.guard()), |_| {}).unwrap_err();
        assert_eq!(front.policies.get(Kind::Topic, &owner).unwrap(), None);
    });
}
