//! The engine for etcd, against real servers.

use thetis_e2e::etcd::Etcd;
use thetis_meta::{Key, MetaError, MetaStore, Wake, Write};
use thetis_meta_external::{ExternalStore, PlainStore, StoreId};
use thetis_types::testing::eventually;

use crate::checks::{self, done, insist, key};
use crate::{open, patient, refusal};

fn server(etcd: &Etcd) -> String {
    format!("etcd://{}", etcd.address())
}

#[test]
#[ignore = "ci: etcd"]
fn it_conforms() {
    checks::conforms(&server(&Etcd::start()));
}

#[test]
#[ignore = "ci: etcd"]
fn any_key_and_the_largest_batches_are_stored() {
    let etcd = Etcd::start();
    checks::keys_keep_their_order(&server(&etcd));
    checks::the_largest_batches_fit(&server(&etcd));
}

#[test]
#[ignore = "ci: etcd"]
fn watches_name_the_keys_of_other_nodes() {
    checks::watches_name_the_keys_of_other_nodes(&server(&Etcd::start()));
}

#[test]
#[ignore = "ci: etcd"]
fn leases_lapse() {
    checks::leases_lapse(&server(&Etcd::start()));
}

#[test]
#[ignore = "ci: etcd"]
fn lost_answers_are_resolved() {
    checks::lost_answers_are_resolved(&server(&Etcd::start()));
}

#[test]
#[ignore = "ci: etcd"]
fn a_silent_address_is_passed_over() {
    checks::a_silent_address_is_passed_over(&server(&Etcd::start()));
}

#[test]
#[ignore = "ci: etcd"]
fn leases_and_watches_work_through_the_proxy() {
    let etcd = Etcd::start();
    let mut proxy = etcd.proxy();
    checks::watches_name_the_keys_of_other_nodes(&server(&proxy));
    checks::leases_lapse(&server(&proxy));
    checks::outlasts(&proxy.url(), || proxy.restart());
}

#[test]
#[ignore = "ci: etcd"]
fn authentication_is_switched_on_and_off_under_a_running_node() {
    let etcd = Etcd::start_members(1, &["--bcrypt-cost=4".to_owned()]).remove(0);
    let (url, _file) = with_login(&etcd);
    switch_authentication(&url, |command| control(&etcd, command));
}

#[test]
#[ignore = "ci: etcd"]
fn changes_are_noticed_although_the_proxy_makes_no_watch() {
    let etcd = Etcd::start_members(1, &["--bcrypt-cost=4".to_owned()]).remove(0);
    let proxy = etcd.proxy();
    let (url, _file) = with_login(&proxy);
    let [store, other] = [(); 2].map(|()| open(&url));
    // The proxy makes all later watches as it makes this one: without a token.
    let first = store.watch(&key(1)).unwrap();
    USERS.into_iter().chain(["auth enable"]).for_each(|command| control(&etcd, command));
    let second = store.watch(&key(2)).unwrap();
    for (number, watch) in [(1, &first), (2, &second)] {
        insist(|| other.write(Write::put(key(number), ""))).done().unwrap();
        assert_eq!(watch.wait(checks::LONG), Some(Wake::Changed));
    }
}

/// An address with `login_file`, and that file.
fn with_login(etcd: &Etcd) -> (String, tempfile::NamedTempFile) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "node:sesame\n").unwrap();
    (format!("{}?login_file={}", etcd.url(), file.path().display()), file)
}

fn control(etcd: &Etcd, command: &str) {
    etcd.control(&Vec::from_iter(command.split(' ')));
}

const USERS: [&str; 5] = [
    "user add root:root",
    "user add node:sesame",
    "role add nodes",
    "role grant-permission nodes --prefix readwrite /thetis/",
    "user grant-role node nodes",
];

/// No read and no write fails meanwhile.
fn switch_authentication(url: &str, control: impl Fn(&str)) {
    let store = open(url);
    USERS.into_iter().for_each(&control);
    for command in ["auth enable", "auth disable --user=root:root"] {
        checks::outlasts(url, || control(command));
        done(&store, Write::put(key(3), command));
        assert_eq!(store.get(&key(3)).unwrap().unwrap().value, command);
    }
}

#[test]
#[ignore = "ci: etcd"]
fn a_busy_owner_is_fenced() {
    checks::a_busy_owner_is_fenced(&server(&Etcd::start()));
}

#[test]
#[ignore = "ci: etcd"]
fn rows_have_the_documented_bytes() {
    let etcd = Etcd::start();
    let store = open(&etcd.url());
    let before = etcd.requests();
    done(
        &store,
        Write::put(Key::of("topic").text("a/b c").number(258).bytes(&[255]), "x").with_token(3),
    );
    assert_eq!(etcd.requests(), before + 1);
    let expected = "/thetis/!topic$a.~~b+20c#c258%~ff\n\x01\0\x03\0\0\0\0\0\0\0x\n\
                    /thetis/counter\n\n/thetis/store\nthetis 1 0000000000000007\n";
    assert_eq!(etcd.control(&["get", "--prefix", "/"]), expected);
}

#[test]
#[ignore = "ci: etcd"]
fn a_restart_is_outlasted_and_an_emptied_store_is_noticed() {
    let mut etcd = Etcd::start();
    let url = etcd.url();
    checks::outlasts(&url, || {
        etcd.stop();
        let error = refusal(&format!("{url}?timeout=1ms"));
        assert!(error.starts_with(&format!("{url} cannot be reached")), "{error}");
        etcd.start_again();
    });
    checks::an_emptied_store_is_not_believed(&url, || {
        drop(etcd.control(&["del", "--prefix", "/"]))
    });
}

#[test]
#[ignore = "ci: etcd"]
fn another_member_answers_when_one_is_lost() {
    let mut members = Etcd::start_members(3, &[]);
    let endpoints = Vec::from_iter(members.iter().map(Etcd::address)).join(",");
    checks::outlasts(&format!("etcd://{endpoints}"), || members[0].stop());
}

#[test]
#[ignore = "ci: etcd"]
fn a_member_that_came_back_empty_is_passed_over() {
    let [empty, sound] = [(); 2].map(|()| Etcd::start());
    let first = ExternalStore::open_or_create(&patient(&sound.url()), StoreId(9)).unwrap();
    done(&first, Write::put(key(1), "kept"));
    let url = format!("etcd://{},{}", empty.address(), sound.address());
    for store in [ExternalStore::open(&patient(&url), first.id()).unwrap(), open(&url)] {
        assert_eq!(store.get(&key(1)).unwrap().unwrap().value, "kept");
    }
    assert_eq!(empty.control(&["get", "--prefix", "/"]), "");
}

#[test]
#[ignore = "ci: etcd"]
fn the_keys_of_bookkeeper_are_not_taken_from_a_member_that_came_back_empty() {
    let [empty, mut sound] = [(); 2].map(|()| Etcd::start());
    sound.control(&["put", "/INSTANCEID", "one"]);
    let url = patient(&format!("etcd://{},{}", empty.address(), sound.address()));
    let store = PlainStore::new(&url).unwrap();
    assert_eq!(store.adopt_marker("/INSTANCEID").unwrap().unwrap(), "one");
    let create = |key| store.put(key, "open".into(), None);
    assert_eq!([(); 2].map(|()| create("/ledger").unwrap().is_some()), [true, false]);
    sound.stop();
    for _ in 0..3 {
        assert!(store.get("/ledger").is_err() && create("/next").is_err());
    }
    assert_eq!(empty.control(&["get", "--prefix", "/"]), "");
}

#[test]
#[ignore = "ci: etcd"]
fn a_store_opens_although_its_first_member_refuses() {
    let mut pair = Etcd::start_members(2, &[]);
    pair[1].stop();
    let (alone, sound) = (pair[0].address(), Etcd::start());
    eventually("it has no leader", || {
        refusal(&format!("etcd://{alone}?timeout=1s")).contains("no leader").then_some(())
    });
    let url = format!("etcd://{alone},{}", sound.address());
    ExternalStore::open(&patient(&url), open(&url).id()).unwrap();
}

#[test]
#[ignore = "ci: etcd"]
fn the_user_in_the_file_takes_over_from_one_that_has_lost_its_role() {
    let etcd = Etcd::start_members(1, &["--bcrypt-cost=4".to_owned()]).remove(0);
    let further = ["user add next:word", "user grant-role next nodes", "auth enable"];
    USERS.into_iter().chain(further).for_each(|command| control(&etcd, command));
    let (url, file) = with_login(&etcd);
    let store = open(&url);
    std::fs::write(&file, "next:word\n").unwrap();
    control(&etcd, "user revoke-role node nodes --user=root:root");
    done(&store, Write::put(key(1), ""));
}

#[test]
#[ignore = "ci: etcd"]
fn a_full_store_is_a_fault_until_it_has_room() {
    let etcd = Etcd::start_members(1, &["--quota-backend-bytes=500000".to_owned()]).remove(0);
    let store = open(&etcd.url());
    eventually("it is full", || store.write(Write::put(key(2), vec![0; 600_000])).err());
    assert!(store.fault().unwrap().to_string().contains("space exceeded"));
    control(&etcd, "del /thetis/!test#a2");
    let status = etcd.control(&["get", "none", "--write-out=fields"]);
    let revision = status.lines().find_map(|line| line.strip_prefix("\"Revision\" : ")).unwrap();
    control(&etcd, &format!("compact --physical {revision}"));
    control(&etcd, "defrag");
    eventually("the fault ends without a write of the node", || {
        control(&etcd, "alarm disarm");
        store.fault().is_none().then_some(())
    });
}

#[test]
#[ignore = "ci: etcd"]
fn a_user_needs_only_its_prefix_and_logs_in_again() {
    let mut etcd = Etcd::start_members(1, &["--bcrypt-cost=4".to_owned()]).remove(0);
    USERS.into_iter().chain(["auth enable"]).for_each(|command| control(&etcd, command));
    let file = tempfile::NamedTempFile::new().unwrap();
    let url = format!("{}?login_file={}", etcd.url(), file.path().display());
    assert!(refusal(&etcd.url()).contains("user name is empty"));
    assert!(refusal(&url).contains("NAME:PASSWORD"));
    std::fs::write(&file, "node:wrong\n").unwrap();
    assert!(refusal(&url).contains("authentication failed"));
    std::fs::write(&file, "node:sesame\n").unwrap();
    assert!(refusal(&url.replace("/thetis?", "/other?")).contains("permission denied"));
    checks::outlasts(&url, || etcd.restart());

    // A new password ends all tokens.
    let store = open(&url);
    for command in ["user delete node", "user add node:new", "user grant-role node nodes"] {
        etcd.control(&Vec::from_iter(command.split(' ').chain(["--user=root:root"])));
    }
    assert!(matches!(store.get(&key(1)), Err(MetaError::Refused(_))));
    // The refusal is remembered, so that etcd does not check the password for each request.
    let before = etcd.requests();
    (0..100).for_each(|_| assert!(store.get(&key(1)).is_err()));
    assert!(etcd.requests() - before < 50);
    std::fs::write(&file, "node:new\n").unwrap();
    assert!(insist(|| store.get(&key(1))).is_some());
}

#[test]
#[ignore = "ci: etcd"]
fn both_ends_show_certificates() {
    let directory = tempfile::tempdir().unwrap();
    let at = directory.path().display();
    for name in ["server", "client"] {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        std::fs::write(format!("{at}/{name}.pem"), made.cert.pem()).unwrap();
        std::fs::write(format!("{at}/{name}.key"), made.signing_key.serialize_pem()).unwrap();
    }
    let flags = [
        format!("--cert-file={at}/server.pem"),
        format!("--key-file={at}/server.key"),
        format!("--trusted-ca-file={at}/client.pem"),
        "--client-cert-auth".to_owned(),
        "--bcrypt-cost=4".to_owned(),
    ];
    let etcd = Etcd::start_members(1, &flags).remove(0);
    let (url, own) = (etcd.url(), format!("certificate={at}/client.pem&key={at}/client.key"));
    checks::outlasts(&format!("{url}?ca={at}/server.pem&{own}"), || ());
    assert!(
        refusal(&format!("{url}?ca={at}/client.pem&{own}&timeout=1ms")).contains("certificate")
    );
    assert!(refusal(&format!("{url}?ca={at}/none.pem")).contains("none.pem"));
    assert!(refusal(&format!("{url}?ca={at}/server.pem")).starts_with(&url));
    assert!(refusal(&url).starts_with(&url));

    // Without a token, etcd takes the name in the certificate for the user.
    std::fs::write(format!("{at}/login"), "node:sesame\n").unwrap();
    let secure = format!("--cacert={at}/server.pem --cert={at}/client.pem --key={at}/client.key");
    switch_authentication(&format!("{url}?ca={at}/server.pem&{own}&login_file={at}/login"), |it| {
        control(&etcd, &format!("{it} {secure}"));
    });
}
