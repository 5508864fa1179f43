//! The engine for Oxia, against the fake, or against the real server if `THETIS_E2E_OXIA` names it.

use thetis_e2e::oxia::Oxia;
use thetis_e2e::wait::eventually;
use thetis_meta::{Key, KeyRange, MetaError, MetaStore, Wake, Write};

use crate::checks::{self, done, insist, key, listed, take_over};
use crate::fake::{Fake, State, sorted};
use crate::{open, refusal};

enum Server {
    Real(Oxia),
    Fake(Fake),
}

impl Server {
    fn start() -> Server {
        Oxia::start().map_or_else(|| Server::Fake(Fake::start()), Server::Real)
    }

    fn url(&self) -> String {
        match self {
            Server::Real(oxia) => format!("oxia://{}", oxia.address()),
            Server::Fake(fake) => url(fake),
        }
    }
}

fn url(fake: &Fake) -> String {
    format!("oxia://{}", fake.address)
}

#[test]
#[ignore = "ci: slow"]
fn it_conforms() {
    checks::conforms(&Server::start().url());
}

#[test]
fn any_key_and_the_largest_batches_are_stored() {
    let server = Server::start();
    checks::keys_keep_their_order(&server.url());
    checks::the_largest_batches_fit(&server.url());
}

#[test]
fn watches_name_the_keys_of_other_nodes() {
    checks::watches_name_the_keys_of_other_nodes(&Server::start().url());
}

#[test]
fn leases_lapse() {
    checks::leases_lapse(&Server::start().url());
}

#[test]
fn lost_answers_are_resolved() {
    checks::lost_answers_are_resolved(&Server::start().url());
}

#[test]
fn a_silent_address_is_passed_over() {
    checks::a_silent_address_is_passed_over(&Server::start().url());
}

#[test]
fn a_busy_owner_is_fenced() {
    checks::a_busy_owner_is_fenced(&Server::start().url());
}

#[test]
fn rows_have_the_documented_bytes() {
    let server = Server::start();
    let key = Key::of("topic").text("a/b c").number(258).bytes(&[255]);
    done(&open(&server.url()), Write::put(key, "x").with_token(3));
    let text = "/thetis/!topic$a.~~b+20c#c258%~ff";
    let row = match &server {
        Server::Real(oxia) => oxia.client(&["get", "--partition-key=thetis", text]),
        Server::Fake(fake) => fake.state.lock().records[&sorted(text)].value.to_vec(),
    };
    assert_eq!(row.trim_ascii_end(), b"\x01\x0a\x01x\x11\x03\0\0\0\0\0\0\0");
}

#[test]
fn a_missing_namespace_is_refused() {
    let server = Server::start();
    let error = refusal(&format!("{}?namespace=other", server.url()));
    assert!(error.contains("namespace"), "{error}");
}

#[test]
fn a_restart_is_outlasted_and_an_emptied_store_is_noticed() {
    let mut server = Server::start();
    let url = server.url();
    checks::outlasts(&url, || match &mut server {
        Server::Real(oxia) => {
            oxia.stop();
            oxia.start_again();
        }
        Server::Fake(fake) => fake.state.lock().connections.abort_all(),
    });
    checks::an_emptied_store_is_not_believed(&url, || match &server {
        Server::Real(oxia) => {
            drop(oxia.client(&["delete-range", "-s", "/thetis/!", "-e", "/thetis/~"]))
        }
        Server::Fake(fake) => fake.state.lock().records.clear(),
    });
}

/// Each of the three requests of a guarded batch in turn arrives after a takeover.
#[test]
fn a_late_write_of_a_former_owner_changes_nothing() {
    for (passed, goes_on) in (0..3).flat_map(|passed| [(passed, false), (passed, true)]) {
        let fake = Fake::start();
        let [old, new] = [(); 2].map(|()| open(&url(&fake)));
        let guard = take_over(&old);
        let versions = [1, 2].map(|number| done(&old, Write::put(key(number), "")));
        fake.state.lock().delay_after = Some(passed);
        let late = [
            Write::put(key(1), ""),
            Write::delete(key(2)),
            Write::put(key(3), ""),
            Write::put(key(4), ""),
        ];
        let answer = old.batch(late.map(|write| write.guarded_by(guard.clone())).into());
        assert!(matches!(answer, Err(MetaError::Unknown { .. })));
        if goes_on {
            // This replaces the announcement.
            done(&old, Write::delete(key(5)).guarded_by(guard));
        }
        let guard = take_over(&new);
        done(&new, Write::put(key(4), "").guarded_by(guard.clone()));
        done(&new, Write::delete(key(4)).guarded_by(guard));
        fake.state.lock().release();
        assert_eq!(listed(&new, Key::of("test"), 1), [key(1), key(2)], "request {passed}");
        assert_eq!([1, 2].map(|number| new.get(&key(number)).unwrap().unwrap().version), versions);
    }
}

/// The partitions of a new topic are such a batch.
#[test]
fn writes_without_conditions_share_a_request() {
    let fake = Fake::start();
    let store = open(&url(&fake));
    fake.state.lock().delay_after = Some(1);
    assert!(store.batch((0..100).map(|number| Write::put(key(number), "")).collect()).is_ok());
}

#[test]
fn a_former_leader_is_not_believed() {
    let (former, next) = (Fake::start(), Fake::start());
    let [getter, scanner] = [(); 2].map(|()| open(&url(&former)));
    former.state.lock().successor = Some(next.address.clone());
    done(&open(&url(&next)), Write::put(key(1), ""));
    assert!(insist(|| getter.get(&key(1))).is_some());
    assert_eq!(insist(|| scanner.range(&KeyRange::under(Key::root()), 9)).items.len(), 1);
}

#[test]
fn a_server_that_is_cut_off_or_retired_is_passed_over() {
    let is_cut_off = |state: &mut State, own: &str| state.successor = Some(own.to_owned());
    let is_retired = |state: &mut State, _: &str| state.token = Some("none of ours");
    for fail in [is_cut_off, is_retired] {
        let (former, next) = (Fake::start(), Fake::start());
        let store = open(&format!("{},{}", url(&former), next.address));
        done(&open(&url(&next)), Write::put(key(1), ""));
        fail(&mut former.state.lock(), &former.address);
        eventually("the other server is asked", || store.get(&key(1)).ok().flatten());
    }
}

/// The former leader neither ends the watch nor refuses a request.
#[test]
fn a_watch_follows_to_the_next_leader() {
    let (former, next) = (Fake::start(), Fake::start());
    let store = open(&url(&former));
    let watch = store.watch(&key(1)).unwrap();
    // A refusal that leaves the connection in use, after which the leader is looked up again.
    former.state.lock().token = Some("other");
    assert!(store.get(&key(1)).is_err());
    former.state.lock().token = None;
    former.state.lock().successor = Some(next.address.clone());
    done(&open(&url(&next)), Write::put(key(1), ""));
    assert!(insist(|| store.get(&key(1))).is_some());
    assert_eq!(watch.wait(checks::LONG), Some(Wake::Changed));
}

#[test]
fn a_renewed_token_is_used() {
    let (fake, file) = (Fake::start(), tempfile::NamedTempFile::new().unwrap());
    let set = |token| {
        fake.state.lock().token = Some(token);
        std::fs::write(&file, format!("{token}\n")).unwrap();
    };
    set("first");
    assert!(refusal(&url(&fake)).contains("bad token"));
    let store = open(&format!("{}?token_file={}", url(&fake), file.path().display()));
    set("second");
    assert_eq!(store.get(&key(1)).unwrap(), None);
    std::fs::remove_file(&file).unwrap();
    assert_eq!(store.get(&key(1)).unwrap(), None);
}

#[test]
fn a_namespace_or_address_that_cannot_work_is_refused() {
    let refused = |change: fn(&mut State)| {
        let fake = Fake::start();
        change(&mut fake.state.lock());
        refusal(&url(&fake))
    };
    assert!(refused(|it| it.has_no_notifications = true).contains("notificationsEnabled"));
    assert!(refused(|it| it.sorts_naturally = true).contains("keySorting"));
    assert!(refused(|it| it.scheme = "tls://").contains("add the option ca"));
}

#[test]
fn renewals_write_nothing_into_an_emptied_store() {
    let fake = Fake::start();
    let store = open(&url(&fake));
    done(&store, Write::put(key(1), ""));
    let lease = store.grant_lease(checks::LONG).unwrap();
    fake.state.lock().records.clear();
    for _ in 0..20 {
        let _ = store.renew_lease(lease).unwrap();
    }
    assert!(fake.state.lock().records.is_empty());
}

/// One holder renews its lease through the split. That of the other has ended before anybody noticed the split.
#[test]
fn keys_end_with_their_leases_after_a_split() {
    let fake = Fake::start();
    let store = open(&url(&fake));
    let leases = [1, 2].map(|number| {
        let lease = store.grant_lease(checks::LONG).unwrap();
        done(&store, Write::put(key(number), "").with_lease(lease));
        lease
    });
    let version = store.get(&key(1)).unwrap().unwrap().version;
    fake.state.lock().split();
    insist(|| store.revoke_lease(leases[1]));
    eventually("the key without a session is deleted", || {
        store.renew_lease(leases[0]).is_ok() && store.get(&key(2)).unwrap().is_none()
    });
    assert_eq!(store.get(&key(1)).unwrap().unwrap().version, version);
    store.revoke_lease(leases[0]).unwrap();
    assert_eq!(store.get(&key(1)).unwrap(), None);
}
