//! Nodes of two releases: the bytes that the first version will always have, and peers that offer other versions.

use std::net::{SocketAddr, TcpListener};
use std::ops::RangeInclusive;
use std::sync::atomic::AtomicU16;

use thetis_journal::disk::Promise;
use thetis_journal::{Disk, OsDisk};
use thetis_net::peer::{Peers, Port, Service};
use thetis_types::ShardId;

use super::*;
use crate::ids::Reach;
use crate::peer::Peer;
use crate::request::fence;
use crate::service::ReplicaService;
use crate::tcp::Tcp;
use crate::wire::{Change, Fetch, Placed, Sealed, VERSIONS};

const SHARD: ShardId = ShardId(7);

/// The example of `docs/design/replication.md` and one message of each kind. Never changed: the next release speaks them.
#[test]
fn version_1_has_these_bytes() {
    let file = |file, name: &str, is_kept| Placed { file, name: name.to_owned(), is_kept };
    let change = |change| Request::Change { number: 300, change };
    let name = || "a".to_owned();
    let requests = [
        Request::Fence { version: 1, shard: 7, epoch: 300 },
        Request::Attach { version: 1, shard: 7, epoch: 300, session: 5, replica: ReplicaId(9) },
        Request::Stage { file: 1, len: 2, at: 3, zeros: 4 },
        Request::Switch { number: 300, files: vec![file(1, "a", true), file(2, "b", false)] },
        change(Change::Create { file: 1, name: name(), bytes: 2 }),
        change(Change::Write { file: 1, at: 2, zeros: 3, level: Promise::Nothing }),
        change(Change::Write { file: 1, at: 2, zeros: 3, level: Promise::Handed }),
        change(Change::Write { file: 1, at: 2, zeros: 3, level: Promise::Durable }),
        change(Change::Sync { file: 1 }),
        change(Change::Truncate { file: 1, bytes: 2 }),
        change(Change::Rename { file: 1, name: name() }),
        change(Change::Remove { file: 1 }),
        change(Change::SyncDir),
        Request::Ping,
    ];
    let reach = Reach { epoch: 300, position: Some(5), sound: true };
    let sealed = Sealed::from(thetis_journal::Seal { file: 1, bytes: 2, crc: 3 });
    let refused = Response::Refused;
    let responses = [
        Response::Fenced { replica: ReplicaId(9), reach },
        Response::Attached { applied: Some(300), sealed: Vec::new() },
        Response::Attached { applied: None, sealed: vec![(name(), sealed)] },
        Response::Done { number: 300 },
        Response::Alive,
        refused(Refusal::Fenced { epoch: 300 }),
        refused(Refusal::OtherReplica { copy: ReplicaId(9) }),
        refused(Refusal::Owner),
        refused(Refusal::Version { version: 1 }),
        refused(Refusal::Failed { why: name() }),
    ];
    let requests = requests.iter().map(|it| hex(postcard::to_vec(it).unwrap()));
    let responses = responses.iter().map(|it| hex(postcard::to_vec(it).unwrap()));
    let all: Vec<String> = requests.chain(responses).collect();
    let golden = include_str!("../../golden/messages-v1.txt");
    assert_eq!(all, golden.lines().collect::<Vec<_>>());
}

/// The messages that version 2 adds.
#[test]
fn version_2_has_these_bytes() {
    let read = Request::Read { shard: 7, sequence: 300, at: 5, bytes: 9 };
    let from = "a:1".to_owned();
    let fetch =
        Fetch { file: 1, len: 2, sequence: 300, id: 4, crc: 5, end: 6, from, bytes_per_second: 7 };
    let all = [
        hex(postcard::to_vec(&read).unwrap()),
        hex(postcard::to_vec(&Request::Survey { shard: 7, epoch: 300 }).unwrap()),
        hex(postcard::to_vec(&Response::Part).unwrap()),
        hex(postcard::to_vec(&Request::Fetch(fetch)).unwrap()),
        hex(postcard::to_vec(&Response::Fetched { file: 1, is_sound: true }).unwrap()),
    ];
    assert_eq!(all[..], include_str!("../../golden/messages-v2.txt").lines().collect::<Vec<_>>());
}

#[test]
fn the_messages_of_regrouping_have_these_bytes() {
    let regroup = Request::Regroup { shard: 7, epoch: 300, session: 5, bytes_per_second: 9 };
    let adopt = Change::Adopt { file: 1, from: "a".to_owned(), name: "b".to_owned() };
    let regrouped = Response::Regrouped { digest: 3 };
    assert_eq!(postcard::to_vec(&regroup).unwrap(), [10, 7, 0xac, 2, 5, 9]);
    assert_eq!(postcard::to_vec(&adopt).unwrap(), [7, 1, 1, b'a', 1, b'b']);
    assert_eq!(postcard::to_vec(&regrouped).unwrap(), [8, 3]);
}

#[test]
fn the_request_for_a_new_id_keeps_its_bytes() {
    let renew = Request::Renew { shard: 7, epoch: 3, replica: ReplicaId(5) };
    assert_eq!(postcard::to_vec(&renew).unwrap(), [11, 7, 3, 5]);
}

fn hex(bytes: Vec<u8>) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn ask(address: SocketAddr, versions: RangeInclusive<u16>) -> Response {
    let first = |version| Request::Fence { version, shard: SHARD.0, epoch: 1 };
    begin(&Peer::new(1, &address.to_string()), &Tcp::default(), versions, SILENCE_MAX, first)
        .unwrap()
        .1
}

#[test]
fn a_later_release_speaks_as_an_earlier_one_does() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().to_owned();
    let open = move |_| Ok(Arc::new(OsDisk::of_replica(&path)?) as Arc<dyn Disk>);
    let replicas = ReplicaService::new(open, Arc::new(Tcp::default()));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let peers = Peers::default();
    peers.set_node(1);
    let incoming = Port::open(listener, &peers).unwrap().incoming(Service::Replication);
    let serving = Tcp::serve(&replicas, incoming).unwrap();
    let next = *VERSIONS.end() + 1;
    assert!(matches!(ask(serving.address(), *VERSIONS.start()..=next), Response::Fenced { .. }));
    let version = *VERSIONS.end();
    assert_eq!(
        ask(serving.address(), next..=next),
        Response::Refused(Refusal::Version { version })
    );
}

/// A node of a release that no longer speaks any version of this one.
#[test]
fn releases_that_are_too_far_apart_are_told_so() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let peers = Peers::default();
    peers.set_node(1);
    let incoming = Port::open(listener, &peers).unwrap().incoming(Service::Replication);
    let asked = AtomicU16::new(0);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let stream = incoming.accept_blocking().unwrap().unwrap();
            let (request, _) = Receiver::new(&stream).receive::<Request>().unwrap();
            let Request::Fence { version, .. } = request else { panic!("{request:?}") };
            asked.store(version, Ordering::SeqCst);
            let response = Response::Refused(Refusal::Version { version: 99 });
            wire::send(&mut &stream, &response, &Data::default()).unwrap();
        });
        let refused = fence(&Peer::new(1, &address.to_string()), &[], &Tcp::default(), SHARD, 1)
            .unwrap_err()
            .to_string();
        assert!(refused.contains("speaks version 99") && refused.contains("upgrade"), "{refused}");
    });
    assert_eq!(asked.load(Ordering::SeqCst), *VERSIONS.end());
}
