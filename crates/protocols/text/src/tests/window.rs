//! How many appends a connection has in flight.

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
