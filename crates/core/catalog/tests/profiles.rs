//! `thetis.profile`: taken at creation, from the topic or the server's default, changed while the topic
//! lives, and refused where the engine it needs is missing.

use crate::rig::{Rig, append, configs, spec};
use thetis_catalog::{CatalogError, Topic, TopicSpec};
use thetis_stream::Read;
use thetis_types::{ErrorKind, Offset, Profile};

const PROFILE: &str = "thetis.profile";

fn with(profile: &str) -> TopicSpec {
    TopicSpec { configs: configs(&[(PROFILE, profile)]), ..spec("orders", 2) }
}

fn profiles(topic: &Topic) -> Vec<Profile> {
    topic.here().map(thetis_stream::Stream::profile).collect()
}

#[test]
fn partitions_live_as_their_topic_says() {
    let rig = Rig::new();
    let catalog = rig.open_with_objects(&[(PROFILE, "OBJECT_WAL_ASYNC_OBJECT")]);
    let plain = catalog.create(spec("by default", 1)).unwrap();
    assert_eq!(profiles(&plain), [Profile::ObjectWalAsyncObject]);
    let topic = catalog.create(with("WAL_ONLY")).unwrap();
    assert_eq!(profiles(&topic), [Profile::WalOnly; 2]);
    let mut count = 0;
    for profile in Profile::BUILT_IN.into_iter().rev() {
        let topic = catalog.set_configs("orders", configs(&[(PROFILE, profile.name())])).unwrap();
        assert_eq!(profiles(&topic), [profile; 2]);
        for stream in topic.here() {
            assert_eq!(append(stream, 5, count).range.start, Offset(u64::from(count)));
        }
        count += 1;
    }
    let more = catalog.add_partitions("orders", 3).unwrap();
    assert_eq!(profiles(&more), [Profile::WalOnly; 3]);
    drop(catalog);
    let catalog = rig.open_with_objects(&[]);
    let topic = catalog.get("orders").unwrap();
    for at in 0..count {
        let read = topic.partition(1).unwrap().read(Offset(u64::from(at)), 1).unwrap();
        assert!(matches!(read, Read::Entries(read) if read[0].payload[..] == [at]));
    }
    // It sets nothing, and the server says something else now.
    assert_eq!(profiles(&catalog.get("by default").unwrap()), [Profile::WalOnly]);
}

#[test]
fn a_profile_without_its_engine_is_refused_with_the_remedy() {
    let rig = Rig::new();
    let is_told = |error: CatalogError| {
        assert_eq!(error.kind(), ErrorKind::Invalid);
        assert!(error.to_string().contains("configure one"), "{error}");
    };
    let default = rig.open_with(None, &[(PROFILE, "WAL_SYNC_OBJECT")]);
    is_told(default.err().unwrap());
    let catalog = rig.open();
    is_told(catalog.create(with("WAL_ASYNC_OBJECT")).unwrap_err());
    catalog.create(with("WAL_ONLY")).unwrap();
    let changed = catalog.set_configs("orders", configs(&[(PROFILE, "OBJECT_WAL_SYNC_OBJECT")]));
    is_told(changed.unwrap_err());
    assert_eq!(profiles(&catalog.get("orders").unwrap()), [Profile::WalOnly; 2]);
}

/// A topic that lives in objects opens without them, and what has nothing to do with its profile can
/// still be changed.
#[test]
fn a_topic_whose_engine_is_missing_opens() {
    let rig = Rig::new();
    let catalog = rig.open_with_objects(&[]);
    catalog.create(with("OBJECT_WAL_SYNC_OBJECT")).unwrap();
    drop(catalog);
    let catalog = rig.open();
    let set = [(PROFILE, "OBJECT_WAL_SYNC_OBJECT"), ("retention.ms", "5")];
    let topic = catalog.set_configs("orders", configs(&set)).unwrap();
    assert!(topic.partition(0).unwrap().read(Offset(0), 1).is_err());
    assert!(catalog.set_configs("orders", configs(&[])).is_err(), "nobody knows where it ends");
    catalog.delete("orders").unwrap();
}

/// 1. One partition has moved. 2. The second cannot, for now. 3. The same call again, or the next
///    open, finishes.
#[test]
fn what_a_change_left_undone_is_done_by_the_next() {
    let rig = Rig::new();
    let catalog = rig.open_with_objects(&[]);
    let topic = catalog.create(with("WAL_ONLY")).unwrap();
    topic.partition(0).unwrap().set_profile(Profile::ObjectWalSyncObject).unwrap();
    rig.meta.refuse_puts_under("stream");
    let wanted = configs(&[(PROFILE, "OBJECT_WAL_SYNC_OBJECT")]);
    assert!(catalog.set_configs("orders", wanted.clone()).is_err());
    rig.meta.heal();
    let topic = catalog.set_configs("orders", wanted).unwrap();
    assert_eq!(profiles(&topic), [Profile::ObjectWalSyncObject; 2]);
    topic.partition(0).unwrap().set_profile(Profile::WalOnly).unwrap();
    drop((catalog, topic));
    let topic = rig.open_with_objects(&[]).get("orders").unwrap();
    assert_eq!(profiles(&topic), [Profile::ObjectWalSyncObject; 2]);
}
