//! Finds out whether a directory is a copy of that of a running member. Two processes with one id could vote twice in a term,
//! so this comes before the member is opened.

use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use thetis_net::peer::{Credentials, Peers, Service, Target};

use crate::card::Card;

/// The number and the address of a node that proves within `wait` that it is the member of `directory`. Blocks.
#[must_use]
pub fn running_original(
    directory: &Path,
    credentials: &Credentials,
    wait: Duration,
) -> Option<(u32, String)> {
    let Card { identity, members, .. } = Card::read(directory).ok()??;
    let address = members.get_node(&identity.member.0)?.addr.clone();
    let peers = Peers::new(credentials.clone());
    peers.set_cluster(identity.cluster.0);
    let ask = move || {
        // This process refuses that service until it has joined, so it cannot find itself.
        let found = peers.connect_blocking(
            Target::Member(identity.member.0),
            &address,
            Service::Replication,
        );
        Some((found.ok()?.node()?, address))
    };
    let (sender, response) = mpsc::channel();
    thread::Builder::new().name("raft-original".into()).spawn(move || sender.send(ask())).ok()?;
    response.recv_timeout(wait).ok()?
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use thetis_net::peer::Port;

    use super::*;
    use crate::log::Identity;
    use crate::types::{ClusterId, MemberId, Position};

    #[test]
    fn only_a_running_node_with_the_same_id_is_the_original() {
        for (member, node, expected) in [(3, Some(2), Some(2)), (4, Some(2), None), (3, None, None)]
        {
            let peers = Peers::default();
            peers.set_member(member);
            node.inspect(|node| peers.set_node(*node));
            let port = Port::open(TcpListener::bind("127.0.0.1:0").unwrap(), &peers).unwrap();
            let members = Position::founding(MemberId(3), &port.address().to_string()).members;
            let identity = Identity::new(ClusterId(1), MemberId(3));
            let directory = tempfile::tempdir().unwrap();
            Card { identity, generation: 1, vote: None, members }.write(directory.path()).unwrap();
            let found = running_original(directory.path(), peers.credentials(), Duration::MAX);
            assert_eq!(found.map(|(node, _)| node), expected);
        }
    }
}
