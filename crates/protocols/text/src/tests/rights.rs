//! Every command against its row in the table of rights, and reads that outlast a right.

use std::num::NonZeroU32;
use std::sync::Arc;

use thetis_access::rights::{Effect, Protocol, Right};
use thetis_access::{
    ANY_NAME, Access, CLUSTER, Change, Credential, Mechanism, Operation, Pattern, Permission,
    Resource, Rule,
};
use thetis_meta::MemoryStore;
use thetis_types::clock::{ManualClock, SeededEntropy};
use thetis_types::testing::Deadline;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::cluster::Cluster;
use super::session::Node;
use crate::Settings;
use crate::command::COMMANDS;
use crate::wire::frame;

const READ: Right = Right(Operation::Read, Resource::Topic);
const EVERYTHING: [Right; 2] =
    [Right(Operation::All, Resource::Topic), Right(Operation::All, Resource::Cluster)];

fn access() -> Arc<Access> {
    let meta = Arc::new(MemoryStore::new(Arc::new(ManualClock::default())));
    let settings = thetis_access::Settings { obeys_rules: true, ..Default::default() };
    Access::open(meta, Arc::new(SeededEntropy::new(1)), settings).unwrap()
}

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

struct Client(TcpStream);

impl Client {
    /// A new user with these rights.
    async fn of(
        access: &Access,
        port: u16,
        user: &str,
        allowed: &[Right],
        denied: &[Right],
    ) -> Client {
        let (mechanism, rounds) = (Mechanism::Sha256, NonZeroU32::MIN);
        let salted = mechanism.salted("secret", b"salt", rounds);
        let credential = Credential::of_salted(mechanism, &salted, b"salt".into(), rounds);
        let allowed = allowed.iter().map(|it| rule(user, Permission::Allow, *it));
        let denied = denied.iter().map(|it| rule(user, Permission::Deny, *it));
        let rules = allowed.chain(denied).map(Change::AddRule);
        access
            .change(rules.chain([Change::AddCredential(user.into(), credential)]).collect())
            .unwrap();
        let mut client = Client(TcpStream::connect(("127.0.0.1", port)).await.unwrap());
        assert_eq!(client.ask(&format!("AUTH {user} secret")).await, "OK");
        client
    }

    async fn receive(&mut self) -> String {
        let mut body = vec![0; self.0.read_u32_le().await.unwrap() as usize];
        self.0.read_exact(&mut body).await.unwrap();
        String::from_utf8(body).unwrap()
    }

    async fn ask(&mut self, request: &str) -> String {
        self.0.write_all(&frame(request.as_bytes())).await.unwrap();
        self.receive().await
    }
}

/// A request of a command for the topic `orders`.
fn request(word: &str, session: &str, attempt: &str) -> String {
    let rest = match word {
        "METRICS" | "HELLO" | "STOP" | "TOPICS" | "LIMITS" | "PEER" => return word.to_owned(),
        "AUTH" => return "AUTH owner secret".to_owned(),
        "REGISTER" | "GET" | "STATE" | "CURSORS" | "ATTEMPT" | "DROP" => String::new(),
        "PUT" | "CURSOR" | "FORGET" => "a".to_owned(),
        "READ" | "FOLLOW" | "TRIM" => "0".to_owned(),
        "ACK" | "SEEK" => "a 0".to_owned(),
        "FETCH" => "1 0".to_owned(),
        "APPEND" => "1\na".to_owned(),
        "ACQUIRE" => "1000".to_owned(),
        "RENEW" => format!("{session} 1000"),
        "RELEASE" => session.to_owned(),
        "RESOLVE" => attempt.to_owned(),
        _ => panic!("this test needs a request of {word}"),
    };
    format!("{word} orders {rest}").trim_end().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_command_needs_the_right_of_its_row_and_no_other() {
    let access = access();
    let node = Node::start(Settings { access: Some(access.clone()), ..Settings::default() }).await;
    let port = node.address.port();
    let mut owner = Client::of(&access, port, "owner", &EVERYTHING, &[]).await;
    assert_eq!(owner.ask("REGISTER orders").await, "OK");
    let (session, attempt) =
        (owner.ask("ACQUIRE orders 1000").await, owner.ask("ATTEMPT orders").await);
    assert_eq!(COMMANDS.len(), Protocol::Text.rows().len());
    for word in COMMANDS.iter().map(|spec| spec.word) {
        let row = Protocol::Text.row(word).unwrap();
        let request = request(word, &session[3..], &attempt[3..]);
        // Also the right on the cluster that may do instead.
        let on_cluster = row.needs.iter().map(|it| Right(it.0, Resource::Cluster));
        let denied = Vec::from_iter(row.needs.iter().copied().chain(on_cluster));
        let allowed = if denied.is_empty() { &[][..] } else { &EVERYTHING };
        let mut almost = Client::of(&access, port, &format!("no{word}"), allowed, &denied).await;
        let reply = almost.ask(&request).await;
        let needs_right = !row.needs.is_empty() && row.effect != Effect::Lists;
        assert_eq!(reply.starts_with("ERR denied"), needs_right, "{request}: {reply}");
        assert!(row.effect != Effect::Lists || reply == "OK", "{reply}");
        let reply = Client::of(&access, port, word, row.needs, &[]).await.ask(&request).await;
        assert!(!reply.starts_with("ERR denied"), "{request}: {reply}");
        assert!(row.effect != Effect::Lists || reply.contains("orders"), "{reply}");
    }
}

/// FOLLOW checked its right before it waited for a turn to read.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_that_has_waited_sends_nothing_without_the_right() {
    let access = access();
    let cluster = Cluster::with(Some(access.clone())).await;
    let mut owner = Client::of(&access, cluster.ports[0], "owner", &EVERYTHING, &[]).await;
    assert_eq!(owner.ask("REGISTER orders").await, "OK");
    assert_eq!(owner.ask("PUT orders before").await, "OK");
    let released = Arc::new(std::sync::OnceLock::new());
    for clients in &cluster.clients {
        while tokio::time::timeout(std::time::Duration::ZERO, clients.turns.read(|| ()))
            .await
            .is_ok()
        {
            let (clients, released) = (clients.clone(), released.clone());
            tokio::spawn(async move { clients.turns.read(|| *released.wait()).await });
            tokio::task::yield_now().await;
        }
    }
    let mut readers = Vec::new();
    for port in cluster.ports {
        let mut reader = Client::of(&access, port, "r", &[READ], &[]).await;
        assert_eq!(reader.ask("FOLLOW orders start").await, "OK 0");
        readers.push(reader);
    }
    access.change(vec![Change::RemoveRule(rule("r", Permission::Allow, READ))]).unwrap();
    assert_eq!(owner.ask("PUT orders after").await, "OK");
    released.set(()).unwrap();
    for mut reader in readers {
        let reply = reader.receive().await;
        assert!(reply.starts_with("ERR denied"), "{reply}");
        assert_eq!(reader.receive().await, "END 0");
    }
}

/// FOLLOW and READ went on with the right that they had at their start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reading_ends_with_the_right_on_any_node_and_for_segments() {
    let access = access();
    let cluster = Cluster::with(Some(access.clone())).await;
    let mut owner = Client::of(&access, cluster.ports[0], "owner", &EVERYTHING, &[]).await;
    let revoke = || access.change(vec![Change::RemoveRule(rule("r", Permission::Allow, READ))]);
    for (topic, options) in [("plain", ""), ("parts", " segment=2")] {
        assert_eq!(owner.ask(&format!("REGISTER {topic}{options}")).await, "OK");
        for port in cluster.ports {
            let mut reader = Client::of(&access, port, "r", &[READ], &[]).await;
            let begun = reader.ask(&format!("FOLLOW {topic} end")).await;
            let at = begun.strip_prefix("OK ").unwrap();
            revoke().unwrap();
            assert_eq!(owner.ask(&format!("PUT {topic} after")).await, "OK");
            assert!(
                reader.receive().await.starts_with("ERR denied User:r lacks the right to Read")
            );
            assert_eq!(reader.receive().await, format!("END {at}"));

            // The answer to LIMITS shows that the READ behind it has arrived.
            let mut reader = Client::of(&access, port, "r", &[READ], &[]).await;
            let read = format!("READ {topic} {} wait=30000", at.parse::<u64>().unwrap() + 1);
            reader.0.write_all(&[frame(b"LIMITS"), frame(read.as_bytes())].concat()).await.unwrap();
            reader.receive().await;
            revoke().unwrap();
            assert_eq!(owner.ask(&format!("PUT {topic} after")).await, "OK");
            assert!(reader.receive().await.starts_with("ERR denied"));
        }
    }
}

/// A session kept all other writers out until its lease ended, for up to an hour.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_ends_with_the_right_on_any_node_also_without_its_connection() {
    const WRITE: Right = Right(Operation::Write, Resource::Topic);
    let access = access();
    let cluster = Cluster::with(Some(access.clone())).await;
    let mut owner = Client::of(&access, cluster.ports[0], "owner", &EVERYTHING, &[]).await;
    assert_eq!(owner.ask("REGISTER orders").await, "OK");
    for (port, renews) in cluster.ports.into_iter().flat_map(|port| [(port, false), (port, true)]) {
        let mut writer = Client::of(&access, port, "w", &[WRITE], &[]).await;
        let acquirer = if renews { &mut owner } else { &mut writer };
        let session = acquirer.ask("ACQUIRE orders 3600000").await;
        if renews {
            assert_eq!(writer.ask(&format!("RENEW orders {} 3600000", &session[3..])).await, "OK");
        }
        drop(writer);
        // A change of other rules ends nothing.
        Client::of(&access, port, "other", &[READ], &[]).await;
        assert!(owner.ask("APPEND orders 1\na").await.starts_with("ERR fenced"));
        access.change(vec![Change::RemoveRule(rule("w", Permission::Allow, WRITE))]).unwrap();
        let deadline = Deadline::new("the session ends");
        while !owner.ask("APPEND orders 1\na").await.starts_with("OK") {
            tokio::time::sleep(deadline.pause()).await;
        }
    }
}
