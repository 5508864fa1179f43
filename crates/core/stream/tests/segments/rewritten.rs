//! Sealed segments written anew: readers see the old form or the new one, whatever happens around the one write that
//! decides it.

use super::*;

/// Writes the stream anew, with one entry for each two. What is left unfinished changes nothing.
pub(super) fn rewrite(stream: &Stream) -> thetis_stream::Rewriting {
    let mut rewriting = stream.segments().rewrite().unwrap().unwrap();
    let left = rewriting.left();
    let mut at = left.start;
    while at < left.end {
        let Read::Entries(entries) = stream.read(at, usize::MAX).unwrap() else { panic!("{at}") };
        for pair in entries.chunks(2) {
            let (first, last) = (&pair[0], pair.last().unwrap());
            let joined = Entry {
                record_count: u32::try_from(last.range().end.0 - first.base_offset.0).unwrap(),
                payload: first.payload.clone(),
                ..entry(first.base_offset.0)
            };
            rewriting.append(first.epoch, first.base_offset, &joined).unwrap();
            at = last.range().end;
        }
    }
    rewriting
}

/// Where the entries begin.
fn bases(stream: &Stream) -> Vec<u64> {
    let (mut at, mut found) = (stream.trim_offset(), Vec::new());
    while let Read::Entries(entries) = stream.read(at, usize::MAX).unwrap() {
        at = entries.last().unwrap().range().end;
        found.extend(entries.iter().map(|entry| entry.base_offset.0));
    }
    assert_eq!(at, stream.committed_end());
    found
}

#[test]
fn a_new_form_takes_the_place_of_the_old_ones() {
    for profile in [Profile::WalOnly, Profile::ObjectWalSyncObject, Profile::WalSyncObject] {
        let place = Place::new();
        let store = place.open();
        let stream = create(&store, Durability::Disk);
        stream.set_profile(profile).unwrap();
        append(&stream, 4);
        drop(rewrite(&stream));
        assert_eq!(bases(&stream), [0, 2, 4, 6], "{profile}");
        append(&stream, 2);
        let before = bases(&stream);
        assert!(rewrite(&stream).finish().unwrap());
        // Which entries are joined depends on how far objects are.
        let after = bases(&stream);
        assert!(after.len() < before.len(), "{profile}: {after:?}");
        assert!(after.iter().all(|base| before.contains(base)), "{profile}: {after:?}");
        append(&stream, 1);
        stream.trim(Offset(1)).unwrap();
        let after = bases(&stream);
        drop((stream, store));
        let store = place.open();
        let stream = store.get(StreamId(1)).unwrap();
        assert_eq!(bases(&stream), after, "{profile}");
        append(&stream, 1);
        assert!(rewrite(&stream).finish().unwrap());
        assert!(bases(&stream).len() <= after.len(), "{profile}");
    }
}

#[test]
fn a_crash_around_the_exchange_leaves_one_whole_form() {
    for (next, expected) in
        [(Next::DoesAndGoesDeaf, vec![0, 4]), (Next::GoesDeaf, vec![0, 2, 4, 6])]
    {
        let place = Place::new();
        let store = place.open();
        let stream = create(&store, Durability::Disk);
        append(&stream, 4);
        let rewriting = rewrite(&stream);
        place.meta.set(next);
        assert!(rewriting.finish().is_err());
        assert_eq!(bases(&stream), [0, 2, 4, 6], "readers go on");
        place.meta.set(Next::Hears);
        drop((stream, store));
        let (store, report) = place.open_and_report(true);
        assert_eq!(report.unknown, [], "{next:?}: a log without a stream is kept for ever");
        let stream = store.get(StreamId(1)).unwrap();
        assert_eq!(bases(&stream), expected, "{next:?}");
        append(&stream, 1);
        assert!(rewrite(&stream).finish().unwrap());
    }
}
