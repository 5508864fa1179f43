//! Every command against its row in the table of rights; side effects, revoked rights and proxies. `http` has the routes.

mod http;

use std::num::NonZeroU32;

use thetis_access::rights::{Effect, Protocol, Right, Row, pulsar};
use thetis_access::{
    ANY_NAME, CLUSTER, Change, Credential, Mechanism, Operation, Pattern, Permission, Resource,
    Rule,
};
use thetis_types::Currency;

use super::*;
use crate::policies::Kind;
use crate::session::rights::row_of;

const READ: Right = Right(Operation::Read, Resource::Topic);
const WRITE: Right = Right(Operation::Write, Resource::Topic);
const EVERYTHING: [Right; 2] =
    [Right(Operation::All, Resource::Topic), Right(Operation::All, Resource::Cluster)];

fn rule(user: &str, permission: Permission, Right(operation, resource): Right) -> Rule {
    let name = if resource == Resource::Cluster { CLUSTER } else { ANY_NAME };
    Rule {
        resource,
        pattern: Pattern::Literal,
        name: name.to_owned(),
        principal: format!("User:{user}"),
        host: ANY_NAME.to_owned(),
        operation,
        permission,
    }
}

/// These tests use node 0, which serves the topic "t".
impl Cluster {
    async fn guarded() -> Cluster {
        let proxies = ["User:proxy".to_owned()].into();
        let settings = thetis_access::Settings { obeys_rules: true, proxies, ..Default::default() };
        let cluster = Cluster::with(settings).await;
        cluster.partition(0);
        cluster
    }

    /// Creates a user, or adds to its rules.
    fn allow(&self, user: &str, allowed: &[Right], denied: &[Right]) {
        let (mechanism, rounds) = (Mechanism::Sha256, NonZeroU32::MIN);
        let salted = mechanism.salted("secret", b"salt", rounds);
        let credential = Credential::of_salted(mechanism, &salted, b"salt".into(), rounds);
        let allowed = allowed.iter().map(|it| rule(user, Permission::Allow, *it));
        let denied = denied.iter().map(|it| rule(user, Permission::Deny, *it));
        let rules = allowed.chain(denied).map(Change::AddRule);
        let changes = rules.chain([Change::AddCredential(user.into(), credential)]).collect();
        self.fronts[0].settings.access.change(changes).unwrap();
    }

    async fn connect(&self, user: &str, original: Option<&str>) -> (Client, Command) {
        let address = self.fronts[0].settings.advertised.clone().unwrap();
        let socket = TcpStream::connect(address).await.unwrap();
        let mut client = Client { socket, buffer: BytesMut::new() };
        let connect = wire::Connect {
            auth_method_name: Some("basic".into()),
            auth_data: Some(format!("{user}:secret").into()),
            original_principal: original.map(str::to_owned),
            ..Default::default()
        };
        let response = client.ask(Command::Connect(connect)).await;
        (client, response)
    }

    async fn user(&self, user: &str, allowed: &[Right], denied: &[Right]) -> Client {
        self.allow(user, allowed, denied);
        self.connect(user, None).await.0
    }
}

fn is_denial(response: &Command) -> bool {
    let text = format!("{response:?}");
    text.contains("lacks the right") || text.contains("may not use")
}

fn shared(subscription: &str) -> wire::Subscribe {
    wire::Subscribe {
        topic: "t".into(),
        subscription: subscription.into(),
        consumer_id: 7,
        sub_type: wire::SubscriptionType::Shared.into(),
        initial_position: Some(1),
        ..Default::default()
    }
}

fn schema(fields: &str) -> wire::Schema {
    let definition = format!(r#"{{"type":"record","name":"U","fields":[{fields}]}}"#);
    wire::Schema { r#type: 4, schema_data: definition.into(), ..Default::default() }
}

/// A command of a row that needs no producer or consumer; none for the other rows.
fn command(row: &Row) -> Option<Command> {
    let (topic, namespace) = ("t".to_owned(), "public/default".to_owned());
    Some(match row.name {
        "Lookup" => look_up("t"),
        "PartitionedTopicMetadata" => {
            Command::PartitionMetadata(wire::PartitionMetadata { topic, ..Default::default() })
        }
        "GetTopicsOfNamespace" => {
            Command::GetTopics(wire::GetTopics { namespace, ..Default::default() })
        }
        "WatchTopicList" => Command::WatchTopics(wire::WatchTopics {
            namespace,
            pattern: ".*".into(),
            ..Default::default()
        }),
        "GetSchema" => Command::GetSchema(wire::GetSchema { topic, ..Default::default() }),
        "GetOrCreateSchema" => {
            Command::GetOrCreateSchema(wire::GetOrCreateSchema { topic, ..Default::default() })
        }
        "Producer" => Command::Producer(Box::new(producer("p"))),
        "Subscribe" => Command::Subscribe(Box::new(shared("s"))),
        "NewTxn" => Command::NewTransaction(wire::NewTransaction::default()),
        "AddPartitionToTxn" => Command::AddPartitions(wire::AddPartitions {
            partitions: vec![topic],
            ..Default::default()
        }),
        "AddSubscriptionToTxn" => {
            let subscriptions = vec![wire::SubscriptionName { topic, subscription: "s".into() }];
            Command::AddSubscriptions(wire::AddSubscriptions {
                subscriptions,
                ..Default::default()
            })
        }
        _ => return None,
    })
}

/// A command of the consumer 7.
fn command_of_consumer(row: &Row) -> Option<Command> {
    let consumer_id = 7;
    let own = wire::OfConsumer { consumer_id, force: Some(true), ..Default::default() };
    let message_id = vec![wire::MessageId::default()];
    Some(match row.name {
        "Flow" => Command::Flow(wire::Flow { consumer_id, permits: 10 }),
        "Ack" => Command::Ack(wire::Ack {
            consumer_id,
            message_id,
            request_id: Some(1),
            ..Default::default()
        }),
        "RedeliverUnacknowledgedMessages" => {
            Command::Redeliver(wire::Redeliver { consumer_id, ..Default::default() })
        }
        "GetLastMessageId" => Command::GetLastMessageId(own),
        "ConsumerStats" => {
            Command::ConsumerStats(wire::ConsumerStats { consumer_id, request_id: 1 })
        }
        "Seek" => Command::Seek(wire::Seek {
            consumer_id,
            message_publish_time: Some(u64::MAX),
            ..Default::default()
        }),
        "Unsubscribe" => Command::Unsubscribe(own),
        _ => return None,
    })
}

async fn check_command(cluster: &Cluster, row: &'static Row, command: Command) {
    assert_eq!(row_of(&command), Some(row));
    let denied = if row == pulsar::NEW_TRANSACTION { &[READ, WRITE] } else { row.needs };
    let mut almost = cluster.user(&format!("no{}", row.name), &EVERYTHING, denied).await;
    let refused = almost.ask(command.clone()).await;
    let granted = cluster.user(row.name, row.needs, &[]).await.ask(command).await;
    let shows = |response: &Command| format!("{response:?}").contains("public/default/t");
    match row.effect {
        Effect::Lists => assert!(!shows(&refused) && shows(&granted), "{refused:?} {granted:?}"),
        _ => assert!(is_denial(&refused) && !is_denial(&granted), "{refused:?} {granted:?}"),
    }
}

/// A consumer is closed without having said anything, and its commands then do nothing.
async fn check_consumer(cluster: &Cluster, row: &'static Row, command: Command) {
    assert_eq!(row_of(&command), Some(row));
    let mut client = cluster.user(row.name, row.needs, &[]).await;
    assert!(matches!(
        client.ask(Command::Subscribe(Box::new(shared(row.name)))).await,
        Command::Success(_)
    ));
    let mark = || cluster.partition(0).with_cursor(row.name, |cursor| cursor.mark());
    let before = mark();
    cluster.allow(row.name, &[], row.needs);
    assert!(matches!(client.receive().await, Command::CloseConsumer(_)));
    client.socket.write_all(&command.frame(0)).await.unwrap();
    let mut response = client.ask(Command::Ping(wire::Nothing {})).await;
    if matches!(response, Command::Error(_)) {
        response = client.receive().await;
    }
    assert!(matches!(response, Command::Pong(_)), "{response:?}");
    assert_eq!(mark(), before);
}

/// Leaves one message in the topic.
async fn check_producer(cluster: &Cluster) {
    let mut client = cluster.user("writer", pulsar::SEND.needs, &[]).await;
    client.ask(Command::Producer(Box::new(producer("first")))).await;
    client.send(0).await;
    assert!(matches!(client.receive().await, Command::SendReceipt(_)));
    cluster.allow("writer", &[], pulsar::SEND.needs);
    assert!(matches!(client.receive().await, Command::CloseProducer(_)));
    client.send(1).await;
    assert!(matches!(client.ask(Command::Ping(wire::Nothing {})).await, Command::Pong(_)));
    assert_eq!(cluster.partition(0).stream.committed_end().0, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_command_needs_the_right_of_its_row_and_no_other() {
    let cluster = Cluster::guarded().await;
    check_producer(&cluster).await;
    for row in Protocol::Pulsar.rows().iter().filter(|it| !it.needs.is_empty()) {
        match (command(row), command_of_consumer(row)) {
            (Some(command), _) => check_command(&cluster, row, command).await,
            (_, Some(command)) => check_consumer(&cluster, row, command).await,
            _ => assert_eq!(row, pulsar::SEND, "this test needs a command of the row"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_its_user_ends_a_transaction() {
    let cluster = Cluster::guarded().await;
    let mut owner = cluster.user("owner", &[WRITE], &[]).await;
    let begun = owner.ask(Command::NewTransaction(wire::NewTransaction::default())).await;
    let Command::NewTransactionResponse(begun) = begun else { panic!("{begun:?}") };
    let txnid_least_bits = begun.txnid_least_bits;
    let end = wire::EndTransaction { txnid_least_bits, ..Default::default() };
    for (mut client, is_refused) in
        [(cluster.user("other", &EVERYTHING, &[]).await, true), (owner, false)]
    {
        let ended = client.ask(Command::EndTransaction(end.clone())).await;
        assert!(
            matches!(ended, Command::EndTransactionResponse(it) if it.error.is_some() == is_refused)
        );
    }
}

/// Write alone created a durable subscription, which keeps all messages.
#[tokio::test(flavor = "multi_thread")]
async fn an_initial_subscription_needs_the_rights_of_a_consumer() {
    let cluster = Cluster::guarded().await;
    let reserve = |all: &mut crate::policies::Policies| {
        all.insert("permissions/subscription/taken".into(), serde_json::json!(["other"]));
    };
    cluster.fronts[0].policies.change(Kind::Namespace, "public/default", reserve).unwrap();
    for (rights, subscription, is_made) in [
        (&[WRITE][..], "free", false),
        (&[WRITE, READ], "taken", false),
        (&[WRITE, READ], "free", true),
    ] {
        let initial_subscription_name = Some(subscription.into());
        let asked = Command::Producer(Box::new(wire::Producer {
            initial_subscription_name,
            ..producer("p")
        }));
        let response = cluster.user("alice", rights, &[]).await.ask(asked).await;
        assert_eq!(is_denial(&response), !is_made, "{response:?}");
        assert_eq!(cluster.partition(0).with_cursor(subscription, |_| ()).is_some(), is_made);
    }
}

/// Read alone added a version, to which the owner's next one then had to be compatible.
#[tokio::test(flavor = "multi_thread")]
async fn the_schema_of_a_reader_is_checked_and_not_added() {
    let cluster = Cluster::guarded().await;
    let front = &cluster.fronts[0];
    let compatible = r#"{"name":"a","type":"int","default":0}"#;
    for (rights, fields, error, versions) in [
        (&[READ][..], "", None, 0),
        (&[READ, WRITE], "", None, 1),
        (&[READ], compatible, None, 1),
        (&[READ], r#"{"name":"a","type":"int"}"#, Some(ServerError::IncompatibleSchema), 1),
        (&[READ, WRITE], compatible, None, 1),
    ] {
        let asked = wire::Subscribe { schema: Some(schema(fields)), ..shared("s") };
        let response =
            cluster.user("alice", rights, &[]).await.ask(Command::Subscribe(Box::new(asked))).await;
        assert_eq!(
            (error_of(&response), front.schemas.versions(&name("t")).unwrap().len()),
            (error, versions)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_who_is_denied_create_creates_no_topic_by_using_it() {
    let cluster = Cluster::guarded().await;
    let create = Right(Operation::Create, Resource::Topic);
    let mut client = cluster.user("alice", &EVERYTHING, &[create]).await;
    let topic = "new-partition-0".to_owned();
    for command in [
        subscribe("new"),
        Command::Producer(Box::new(wire::Producer { topic: "new".into(), ..producer("p") })),
        Command::PartitionMetadata(wire::PartitionMetadata { topic, ..Default::default() }),
    ] {
        assert!(is_denial(&client.ask(command).await));
    }
    for (method, path) in [
        ("PUT", "/admin/v2/persistent/public/default/new/subscription/s"),
        ("POST", "/admin/v2/schemas/public/default/new/schema"),
    ] {
        assert_eq!(cluster.request("alice", None, method, path).await.0, 403);
    }
    assert!(cluster.fronts[0].catalog.get("new").is_none());
    assert!(!is_denial(&client.ask(subscribe("t")).await));
    let response = cluster.user("bob", &[READ], &[]).await.ask(subscribe("new")).await;
    assert!(matches!(response, Command::Success(_)), "{response:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_and_a_reserved_subscription_follow_the_rights() {
    let cluster = Cluster::guarded().await;
    let mut client = cluster.user("alice", &[READ], &[]).await;
    assert!(matches!(client.ask(subscribe("t")).await, Command::Success(_)));
    let reserve = |all: &mut crate::policies::Policies| {
        all.insert("permissions/subscription/s".into(), serde_json::json!(["other"]));
    };
    cluster.fronts[0].policies.change(Kind::Namespace, "public/default", reserve).unwrap();
    assert!(matches!(client.receive().await, Command::CloseConsumer(_)));

    client.ask(command(pulsar::WATCH_TOPICS).unwrap()).await;
    let catalog = &cluster.fronts[0].catalog;
    let format = thetis_catalog::Format::Pulsar;
    let spec =
        thetis_catalog::TopicSpec { name: "u".into(), partitions: 1, format, configs: [].into() };
    tokio::task::block_in_place(|| catalog.create_here(spec)).unwrap();
    let Command::WatchTopicsUpdate(update) = client.receive().await else { panic!("no update") };
    assert_eq!(update.new_topics, ["persistent://public/default/u"]);
    cluster.allow("alice", &[], &EVERYTHING);
    let Command::WatchTopicsUpdate(update) = client.receive().await else { panic!("no update") };
    assert_eq!(
        update.deleted_topics,
        ["t", "u"].map(|it| format!("persistent://public/default/{it}"))
    );
}

/// The user whom a proxy passed on had all rights of the proxy.
#[tokio::test(flavor = "multi_thread")]
async fn the_client_of_a_proxy_has_the_rights_that_both_have() {
    let cluster = Cluster::guarded().await;
    let delete = Right(Operation::Delete, Resource::Topic);
    cluster.allow("proxy", &[READ, WRITE], &[]);
    cluster.allow("alice", &[READ, delete], &[]);
    let mut client = cluster.connect("proxy", Some("alice")).await.0;
    assert!(matches!(client.ask(subscribe("t")).await, Command::Success(_)));
    assert!(is_denial(&client.ask(Command::Producer(Box::new(producer("p")))).await));
    let (topic, stats) =
        ("/admin/v2/persistent/public/default/t", "/admin/v2/persistent/public/default/t/stats");
    assert_eq!(cluster.request("proxy", Some("alice"), "GET", stats).await.0, 200);
    assert_eq!(cluster.request("alice", Some("alice"), "GET", stats).await.0, 200);
    assert_eq!(cluster.request("proxy", Some("nobody"), "GET", stats).await.0, 403);
    assert_eq!(cluster.request("proxy", Some("alice"), "DELETE", topic).await.0, 403);
    for (user, original) in [("proxy", None), ("proxy", Some("proxy")), ("alice", Some("bob"))] {
        let response = cluster.connect(user, original).await.1;
        assert_eq!(error_of(&response), Some(ServerError::AuthorizationError));
        assert_eq!(cluster.request(user, original, "GET", stats).await.0, 403);
    }
}

/// A cluster with ACLs, and what its nodes know of their changes.
async fn falling_behind() -> (Cluster, Arc<std::sync::Mutex<Currency>>) {
    let currency = Arc::new(std::sync::Mutex::new(Currency::Current));
    let told = currency.clone();
    let settings = thetis_access::Settings {
        obeys_rules: true,
        super_users: ["User:root".to_owned()].into(),
        currency: Some(Arc::new(move || *told.lock().unwrap())),
        ..Default::default()
    };
    let cluster = Cluster::with(settings).await;
    cluster.partition(0);
    (cluster, currency)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_may_have_missed_a_revocation_serves_no_open_producer_or_consumer() {
    let (cluster, currency) = falling_behind().await;
    let mut writer = cluster.user("writer", &[WRITE], &[]).await;
    let mut consumer = cluster.user("consumer", &[READ], &[]).await;
    let mut reader = cluster.user("reader", &[READ], &[]).await;
    writer.ask(Command::Producer(Box::new(producer("first")))).await;
    let subscribe = || Command::Subscribe(Box::new(shared("s")));
    assert!(matches!(consumer.ask(subscribe()).await, Command::Success(_)));
    let read = wire::Subscribe { durable: Some(false), ..shared("r") };
    assert!(matches!(reader.ask(Command::Subscribe(Box::new(read))).await, Command::Success(_)));
    let mut root = cluster.user("root", &[], &[]).await;
    let own = Command::Subscribe(Box::new(shared("own")));
    assert!(matches!(root.ask(own).await, Command::Success(_)));
    let ping = || Command::Ping(wire::Nothing {});

    // The node loses the metadata a moment before the others. Its clock stands still meanwhile.
    *currency.lock().unwrap() = Currency::Behind;
    writer.send(0).await;
    assert!(matches!(reader.ask(ping()).await, Command::Pong(_)));
    assert_eq!(cluster.partition(0).stream.committed_end().0, 0);
    *currency.lock().unwrap() = Currency::Unsure;
    assert!(matches!(writer.receive().await, Command::SendReceipt(_)), "no ACL can have changed");

    *currency.lock().unwrap() = Currency::Behind;
    let clock = cluster.clock.clone();
    let time = tokio::spawn(async move {
        loop {
            clock.advance(Duration::from_secs(1));
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    let flow = Command::Flow(wire::Flow { consumer_id: 7, permits: 10 });
    reader.socket.write_all(&flow.frame(0)).await.unwrap();
    assert!(matches!(root.ask(flow).await, Command::Message(_)), "no ACL applies to it");
    writer.send(1).await;
    assert!(matches!(writer.receive().await, Command::CloseProducer(_)));
    assert_eq!(cluster.partition(0).stream.committed_end().0, 1);
    assert!(matches!(consumer.ask(ping()).await, Command::CloseConsumer(_)));
    assert!(matches!(consumer.receive().await, Command::Pong(_)));
    assert!(matches!(reader.ask(ping()).await, Command::Pong(_)), "it stays, and gets nothing");
    time.abort();

    // Clients would give up after a denial, and unsubscribe from the topics that a list lacks.
    let list = wire::GetTopics { namespace: "public/default".into(), ..Default::default() };
    for command in [Command::GetTopics(list), subscribe()] {
        let response = format!("{:?}", consumer.ask(command).await);
        assert!(response.contains("lost contact"), "{response}");
    }
    assert!(matches!(consumer.receive().await, Command::CloseConsumer(_)));
    let (_, response) = cluster.connect("new", None).await;
    let retry = i32::from(wire::ServerError::ServiceNotReady);
    assert!(matches!(&response, Command::Error(it) if it.error == retry), "{response:?}");

    *currency.lock().unwrap() = Currency::Current;
    assert!(matches!(reader.receive().await, Command::Message(_)));
    assert!(matches!(consumer.ask(subscribe()).await, Command::Success(_)));
}
