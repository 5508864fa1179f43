//! How many appends a connection has in flight, and for how long.

use std::sync::Arc;
use std::time::Duration;

use thetis_meta::MemoryStore;
use thetis_types::account::{Account, Purpose};
use thetis_types::clock::ManualClock;
use thetis_types::testing::WAIT_MAX;
use thetis_wal::memory::MemoryWal;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::session::Node;
use crate::wire::frame;

#[tokio::test(flavor = "multi_thread")]
async fn hundreds_of_small_appends_are_taken_before_the_first_commits() {
    let wal = MemoryWal::default();
    let meta = Arc::new(MemoryStore::new(Arc::new(ManualClock::default())));
    let (mut settings, account) = (crate::Settings::default(), Account::new(1 << 30));
    settings.clients.account = account.clone();
    let node = Node::on(Arc::new(wal.clone()), meta, settings).await;
    let mut socket = TcpStream::connect(node.address).await.unwrap();
    socket.write_all(&frame(b"REGISTER t")).await.unwrap();
    socket.read_u32().await.unwrap();
    wal.hold();
    socket.write_all(&frame(b"PUT t x").repeat(1_000)).await.unwrap();
    let taken = async {
        while account.used_bytes(Purpose::Connections) < 700 << 10 {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(WAIT_MAX, taken).await.unwrap();
    wal.release();
}

#[tokio::test(flavor = "multi_thread")]
async fn appends_that_do_not_commit_end_as_uncertain() {
    let wal = MemoryWal::default();
    let meta = Arc::new(MemoryStore::new(Arc::new(ManualClock::default())));
    let commit_wait_max = Duration::from_millis(50);
    let settings = crate::Settings { commit_wait_max, ..crate::Settings::default() };
    let node = Node::on(Arc::new(wal.clone()), meta, settings).await;
    let mut socket = TcpStream::connect(node.address).await.unwrap();
    socket.write_all(&frame(b"REGISTER t")).await.unwrap();
    assert_eq!(reply(&mut socket).await, "OK");
    wal.hold();
    socket.write_all(&frame(b"PUT t x").repeat(3)).await.unwrap();
    for _ in 0..3 {
        let reply = tokio::time::timeout(WAIT_MAX, reply(&mut socket)).await.unwrap();
        assert!(reply.contains("uncertain the records were not confirmed in time"), "{reply}");
    }
    wal.release();
}

async fn reply(socket: &mut TcpStream) -> String {
    let mut body = vec![0; socket.read_u32_le().await.unwrap() as usize];
    socket.read_exact(&mut body).await.unwrap();
    String::from_utf8(body).unwrap()
}
