//! The S3 engine of the object port on a real S3 server, alone: the conformance suite, large objects,
//! and a server that is lost sight of.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use thetis_e2e::s3::{ACCESS_KEY, BUCKET, S3Server, SECRET_KEY};
use thetis_e2e::wait::eventually;
use thetis_object::conformance::{self, key};
use thetis_object::{Cause, ObjectError, ObjectStore, Settings};
use thetis_types::clock::{Clock, ManualClock};

fn open(server: &str, prefix: &str) -> Arc<dyn ObjectStore> {
    let settings = Settings {
        access_key: Some(ACCESS_KEY.to_owned()),
        secret_key: Some(SECRET_KEY.to_owned()),
        ..Settings::default()
    };
    let address = format!("s3://{BUCKET}/{prefix}?endpoint=http://{server}&region=us-east-1");
    let clock: Arc<dyn Clock> = Arc::new(ManualClock::default());
    thetis_object::open(&address, &settings, &clock).expect("the address is right")
}

#[test]
#[ignore = "ci: s3"]
fn the_s3_engine_keeps_the_contract() {
    keeps_the_contract(&S3Server::start(), conformance::suite);
}

fn keeps_the_contract(server: &S3Server, suite: fn(conformance::NewStore<'_>)) {
    let next = AtomicU32::new(0);
    suite(&|| open(server.address(), &format!("suite/{}", next.fetch_add(1, Ordering::Relaxed))));
}

#[test]
#[ignore = "ci: s3, alone"]
fn a_large_object_goes_in_parts_and_is_created_once() {
    takes_a_large_object(&S3Server::start());
}

fn takes_a_large_object(server: &S3Server) {
    const MIB: u64 = 1 << 20;
    let store = open(server.address(), "large");
    let parts: Vec<Bytes> = (0..70_u8).map(|fill| vec![fill; 1 << 20].into()).collect();
    store.create(&key("a"), &parts).expect("the server works");
    let requests = server.way().requests();
    assert!(requests.contains_key("POST"), "{requests:?}");
    let exists = ObjectError::Exists { key: key("a") };
    // A busy server may take longer for the parts than the client waits.
    let again = eventually("the server responds in time", || {
        Some(store.create(&key("a"), &parts))
            .filter(|it| !matches!(it, Err(ObjectError::Unknown { .. })))
    });
    assert_eq!(again, Err(exists.clone()));
    assert_eq!(store.create(&key("a"), &[]), Err(exists));
    assert_eq!(
        store.head(&key("a")).expect("the server works").map(|info| info.size),
        Some(70 * MIB)
    );
    for at in [0, 31, 32, 33, 63, 64, 69] {
        let found = store.read(&key("a"), at * MIB..at * MIB + 1).expect("it is there");
        assert_eq!(u64::from(found[0]), at);
    }
}

#[test]
#[ignore = "ci: s3"]
fn a_lost_answer_and_a_server_that_is_away_are_told_apart() {
    is_lost_sight_of(&mut S3Server::start());
}

fn is_lost_sight_of(server: &mut S3Server) {
    let store = open(server.address(), "trouble");
    let bytes = [Bytes::from_static(b"mine")];
    store.create(&key("first"), &bytes).expect("the server works");

    server.way().lose_answers("PUT", 1);
    let lost = store.create(&key("lost"), &bytes).expect_err("the answer is lost");
    assert!(matches!(lost, ObjectError::Unknown { .. }), "{lost}");
    assert!(matches!(store.create(&key("lost"), &bytes), Err(ObjectError::Exists { .. })));
    assert_eq!(store.read(&key("lost"), 0..4).expect("it was created"), "mine");
    // What only looks is asked again.
    server.way().lose_answers("GET", 1);
    assert_eq!(store.read(&key("lost"), 0..4).expect("it was created"), "mine");

    server.stop();
    // What only looks finds out, on every connection that is kept. A write sent on one that is about to close may
    // have been heard, and says so.
    assert!(store.head(&key("away")).is_err());
    let away = store.create(&key("away"), &bytes).expect_err("nobody is there");
    assert!(matches!(away, ObjectError::Refused { cause: Cause::Unreachable, .. }), "{away}");
    server.start_again();
    assert_eq!(store.head(&key("away")), Ok(None));
    assert_eq!(store.read(&key("first"), 0..4).expect("a restart keeps objects"), "mine");
}

#[test]
#[ignore = "ci: seaweedfs, alone, nightly"]
fn the_same_holds_on_seaweedfs() {
    let mut server = S3Server::start_seaweed();
    keeps_the_contract(&server, conformance::suite_for_directories);
    takes_a_large_object(&server);
    is_lost_sight_of(&mut server);
}
