//! The documented bytes of an entry, and what the file keeps.

use std::fs;

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::impls::{Entry, LogId};
use openraft::type_config::TypeConfigExt as _;
use thetis_meta::replica::{Access, Command, Founding};
use thetis_meta::{Condition, Key, Write};

use super::*;
use crate::types::{ClusterId, LeaderId, MemberId, Position, decode};

fn entry(term: u64, index: u64) -> EntryOf<Types> {
    let log_id = LogId::new(LeaderId { term, node_id: 3 }, index);
    let write = Write::put(Key::of("k"), Bytes::from("x"));
    let write = write.only_if(Condition::Absent).with_token(7);
    Entry { log_id, payload: EntryPayload::Normal(Command::Batch(vec![write])) }
}

/// The example of `docs/formats/raft-log.md`.
#[test]
fn entries_have_the_documented_bytes() {
    let bytes = encode(&entry(2, 5));
    let expected: &[u8] = b"\x02\x03\x05\x01\x00\x01\x04\x01k\x00\x01\x01\x00\x00\x01x\x00\x07";
    assert_eq!(bytes.escape_ascii().to_string(), expected.escape_ascii().to_string());
    assert_eq!(decode::<EntryOf<Types>>(&bytes).unwrap(), entry(2, 5));
}

fn member(directory: &Path) -> Identity {
    let identity = Identity::new(ClusterId(1), MemberId(3));
    Log::create(directory, identity).unwrap();
    let position = encode(&Position::founding(MemberId(3), "here:1"));
    Replica::claim(directory, Founding::WithData, &position).unwrap();
    identity
}

fn open(directory: &Path) -> (Log, Identity) {
    let (file, facts) = LogFile::open(directory, Access::Write).unwrap();
    let replica = Arc::new(Replica::open(directory).unwrap());
    (Log::start(directory, file, &facts, replica).unwrap(), facts.identity)
}

async fn append(log: &mut Log, entries: Vec<EntryOf<Types>>) {
    let (flushed, when) = Types::oneshot();
    log.append(entries, IOFlushed::signal(flushed)).await.unwrap();
    when.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_flushed_outlives_a_crash_and_a_cut() {
    let [directory, crashed] = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let identity = member(directory.path());
    let (mut log, found) = open(directory.path());
    assert_eq!(found, identity);
    append(&mut log, (1..=5).map(|index| entry(1, index)).collect()).await;
    log.truncate_after(Some(entry(1, 3).log_id)).await.unwrap();
    append(&mut log, vec![entry(2, 4)]).await;
    let vote = openraft::Vote::new(2, 3);
    log.save_vote(&vote).await.unwrap();
    log.purge(entry(1, 2).log_id).await.unwrap();
    // What the files hold while they are open.
    for file in [LOG_FILE, thetis_meta::EMBEDDED_FILE] {
        fs::copy(directory.path().join(file), crashed.path().join(file)).unwrap();
    }
    drop(log);
    for directory in [directory.path(), crashed.path()] {
        let (mut log, _) = open(directory);
        let state = log.get_log_state().await.unwrap();
        assert_eq!(state.last_purged_log_id, Some(entry(1, 2).log_id));
        assert_eq!(state.last_log_id, Some(entry(2, 4).log_id));
        assert_eq!(log.read_vote().await.unwrap(), Some(vote));
        let kept = log.try_get_log_entries(0..10).await.unwrap();
        assert_eq!(kept, [entry(1, 3), entry(2, 4)]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_carries_no_more_than_it_may() {
    let directory = tempfile::tempdir().unwrap();
    member(directory.path());
    let (mut log, _) = open(directory.path());
    let large = |index| {
        let mut entry = entry(1, index);
        let write = Write::put(Key::of("k"), vec![0; 1 << 20]);
        entry.payload = EntryPayload::Normal(Command::Batch(vec![write; 3]));
        entry
    };
    append(&mut log, (1..=3).map(large).collect()).await;
    assert_eq!(log.limited_get_log_entries(1, 4).await.unwrap().len(), 1);
    assert_eq!(log.try_get_log_entries(1..4).await.unwrap().len(), 3);
}
