//! The messages of the Pulsar admin service between nodes: one request about a partition and its response, each a line of
//! JSON. `http/forward.rs` carries the requests out.

use std::io;
use std::time::Duration;

use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use thetis_net::Connection;
use thetis_net::peer::{Framing, Service};
use tokio::time::timeout;

use crate::front::Front;
use crate::names::TopicName;

/// Bytes of a request or an answer.
const LINE_BYTES_MAX: usize = 64 << 20;

/// How long the other node may take to send its line.
const LINE_WAIT_MAX: Duration = Duration::from_secs(30);

/// How often a call checks whether its node is lost.
const LOOK_EVERY: Duration = Duration::from_millis(50);

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) partition: String,
    pub(crate) method: String,
    pub(crate) path: Vec<String>,
    pub(crate) query: Vec<(String, String)>,
    pub(crate) body: String,
}

/// Whether another node confirms that it serves a partition.
pub(crate) async fn is_served_by(front: &Front, node: u32, name: &TopicName) -> bool {
    // In every release, only the leader goes as far as to refuse this request, which does nothing.
    let request =
        Request { partition: name.to_string(), method: "HEAD".to_owned(), ..Request::default() };
    let reply = async {
        let mut link = front.settings.peers.connect(node, Service::PulsarAdmin).await?;
        write(&mut link.connection, &request).await?;
        read::<Option<IgnoredAny>>(&mut link.connection).await
    };
    tokio::select! {
        reply = reply => matches!(reply, Ok(Some(_))),
        () = is_lost(front, node) => false,
    }
}

/// Returns when the cluster has lost a node. One that is paused or cut off leaves its connections open.
pub(crate) async fn is_lost(front: &Front, node: u32) {
    while front.catalog.view().nodes.contains_key(&node) {
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

pub(crate) async fn write(connection: &mut Connection, value: &impl Serialize) -> io::Result<()> {
    let line = serde_json::to_vec(value)?;
    thetis_net::peer::count_message();
    timeout(LINE_WAIT_MAX, Framing::Line.send(connection, &line)).await?
}

pub(crate) async fn read<T: DeserializeOwned>(connection: &mut Connection) -> io::Result<T> {
    let line = timeout(LINE_WAIT_MAX, Framing::Line.receive(connection, LINE_BYTES_MAX)).await??;
    Ok(serde_json::from_slice(&line)?)
}
