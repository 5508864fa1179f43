//! Google Cloud Storage: which credentials are chosen, and what its refusals mean. Every address is that of a server here.

use thetis_types::Outcome;

use super::*;
use crate::bucket::gcs::bucket;

/// A store that has every object for the token `good`, and refuses any other.
fn picky(good: &'static str) -> String {
    server(move |_, headers| {
        assert!(headers.contains("x-goog-if-generation-match: 0"), "{headers}");
        Some(match headers.contains(&format!("authorization: bearer {good}\r")) {
            true => (TAKEN, error("PreconditionFailed")),
            false => ("401 Unauthorized", error("AuthenticationRequired")),
        })
    })
}

/// The host of a metadata service whose tokens last `seconds`, and how often it was asked.
fn metadata(seconds: u64) -> (String, Arc<Mutex<usize>>) {
    let asked = Arc::new(Mutex::new(0));
    let counted = Arc::clone(&asked);
    let url = server(move |request, headers| {
        *counted.lock() += 1;
        assert!(request.ends_with("/default/token") && headers.contains("metadata-flavor: google"));
        Some((DONE, format!(r#"{{"access_token": "instance", "expires_in": {seconds}}}"#)))
    });
    (url.trim_start_matches("http://").to_owned(), asked)
}

#[test]
fn the_metadata_service_is_asked_only_if_the_address_says_so() {
    let (host, asked) = metadata(3_600);
    let mut given = vec![("GCE_METADATA_HOST", &*host)];
    let why = bucket(&address(Some(&picky("own"))), &variables(&given)).err().unwrap().to_string();
    assert!(why.contains("GOOGLE_APPLICATION_CREDENTIALS") && why.contains("credentials=instance"));
    given.push(("GOOGLE_OAUTH_ACCESS_TOKEN", "own\n"));
    check(&engine(bucket(&address(Some(&picky("own"))), &variables(&given)).unwrap())).unwrap();
    // Nor is it a way out when the token is refused.
    let refusing = address(Some(&picky("instance")));
    let refused = check(&engine(bucket(&refusing, &variables(&given)).unwrap())).unwrap_err();
    assert!(matches!(refused, ObjectError::Refused { cause: Cause::Expired, .. }), "{refused}");
    assert!(refused.to_string().contains("from GOOGLE_OAUTH_ACCESS_TOKEN"), "{refused}");
    assert_eq!(*asked.lock(), 0);

    let asking = Address { asks_instance: true, ..refusing };
    let store = engine(bucket(&asking, &variables(&given)).unwrap());
    (0..3).for_each(|_| check(&store).unwrap());
    assert_eq!(*asked.lock(), 1);
}

#[test]
fn a_token_of_the_instance_is_not_used_beyond_its_end() {
    let (host, asked) = metadata(0);
    let asking = Address { asks_instance: true, ..address(Some(&picky("instance"))) };
    let store = engine(bucket(&asking, &variables(&[("GCE_METADATA_HOST", &host)])).unwrap());
    check(&store).unwrap();
    let before = *asked.lock();
    check(&store).unwrap();
    assert!(*asked.lock() > before);
}

#[test]
fn an_unusable_file_is_named_with_what_is_wrong() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    let key = r#"{"type": "service_account", "private_key": "hidden", "private_key_id": "1",
                  "client_email": "a@example.com"}"#;
    for (text, what) in [
        ("hidden", "is not JSON"),
        (r#"{"type": "external_account"}"#, "the type \"external_account\""),
        (r#"{"type": "service_account"}"#, "private_key"),
        (key, "unusable"),
    ] {
        std::fs::write(path, text).unwrap();
        let given = variables(&[("GOOGLE_APPLICATION_CREDENTIALS", path)]);
        let why = bucket(&address(Some("http://127.0.0.1:1")), &given).err().unwrap().to_string();
        assert!(why.contains(path) && why.contains(what) && !why.contains("hidden"), "{why}");
    }
}

#[test]
fn a_creation_that_ends_with_503_may_have_happened() {
    let endpoint = server(|request, _| {
        let status = if request.ends_with("test") { TAKEN } else { "503 Service Unavailable" };
        Some((status, error("Why")))
    });
    let given = variables(&[("GOOGLE_OAUTH_ACCESS_TOKEN", "own")]);
    let store = engine(bucket(&address(Some(&endpoint)), &given).unwrap());
    assert_eq!(store.create(&key("a"), &[]).unwrap_err().outcome(), Outcome::MayHaveCommitted);
}

#[test]
fn a_store_that_ignores_the_condition_gets_no_object() {
    let endpoint = server(|_, _| Some((DONE, String::new())));
    let given = variables(&[("GOOGLE_OAUTH_ACCESS_TOKEN", "own")]);
    let refused = check(&engine(bucket(&address(Some(&endpoint)), &given).unwrap())).unwrap_err();
    assert!(refused.to_string().contains("ignores `x-goog-if-generation-match"), "{refused}");
}
