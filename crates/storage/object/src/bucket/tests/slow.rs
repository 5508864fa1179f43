//! Requests that hang: those to the store, and those for credentials.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use super::*;

/// A status that makes the server keep the connection, and never respond.
pub(super) const HANG: &str = "hang";

/// A store whose first request hangs, and whose others get `status`.
fn hanging_once(status: &'static str) -> BucketObjects {
    let has_hung = AtomicBool::new(false);
    let store = store(move |_| Some(if has_hung.swap(true, SeqCst) { status } else { HANG }));
    BucketObjects { has_unique_names: true, ..store }
}

#[test]
fn a_request_that_hangs_is_sent_again_and_both_count() {
    let (created, sent) = billing::counted(|| hanging_once(DONE).create(&key("a"), &[]));
    assert_eq!((created, sent[0].request, sent[0].requests), (Ok(()), Request::Create, 2));
    let read = hanging_once("404 Not Found").read(&key("a"), 0..1);
    assert_eq!(read, Err(ObjectError::Missing { key: key("a") }));
}

#[test]
fn a_second_request_does_not_take_the_object_of_the_first_for_that_of_another() {
    for status in [TAKEN, "409 Conflict"] {
        let error = hanging_once(status).create(&key("a"), &[]).unwrap_err();
        assert!(matches!(error, ObjectError::Unknown { .. }), "{error}");
        assert!(error.to_string().contains("sent twice"), "{error}");
    }
}

#[test]
fn retries_and_empty_pages_count() {
    let requests = Arc::new(AtomicU64::new(0));
    let seen = Arc::clone(&requests);
    let store = at(&server(move |_, _| match seen.fetch_add(1, SeqCst) {
        0 => Some(("503 Slow Down", String::new())),
        1 => listed(&[], Some("more")),
        _ => listed(&["log/a"], None),
    }));
    store.lists_in_order.set(true).unwrap();
    let (_, sent) = billing::counted(|| store.list(&key("log"), None, 1).unwrap());
    assert!(sent[0].request == Request::List && sent[0].requests >= requests.load(SeqCst));
}

#[test]
#[cfg(all(feature = "gcs", feature = "azure"))]
fn credentials_serve_until_the_store_refuses_them() {
    use crate::bucket::{azure, gcs};

    // They are due for renewal at once, in the words of each cloud.
    const GRANT: &str = r#"{"AccessKeyId": "k", "SecretAccessKey": "s", "Token": "t",
        "Expiration": "2000-01-01T00:00:00Z", "access_token": "t", "expires_in": 0}"#;
    let file = tempfile::NamedTempFile::new().unwrap();
    for (connect, asks_instance) in
        [(s3::bucket as crate::open::Connect, false), (gcs::bucket, true), (azure::bucket, false)]
    {
        let statuses = Arc::new(Mutex::new((DONE, TAKEN)));
        let (of_service, of_store) = (Arc::clone(&statuses), Arc::clone(&statuses));
        let service = server(move |_, _| Some((of_service.lock().0, GRANT.to_owned())));
        let endpoint = server(move |_, _| Some((of_store.lock().1, String::new())));
        let given = variables(&[
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &service),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", file.path().to_str().unwrap()),
            ("GCE_METADATA_HOST", service.trim_start_matches("http://")),
            ("AZURE_AUTHORITY_HOST", &service),
            ("AZURE_STORAGE_ACCOUNT", "name"),
            ("AZURE_CLIENT_ID", "app"),
            ("AZURE_TENANT_ID", "tenant"),
            ("AZURE_CLIENT_SECRET", "secret"),
        ]);
        let address = Address { asks_instance, ..address(Some(&endpoint)) };
        let store = engine(connect(&address, &given).unwrap());
        let check_with = |service, bucket| {
            *statuses.lock() = (service, bucket);
            check(&store)
        };
        check_with(DONE, TAKEN).unwrap();
        check_with("500 Down", TAKEN).unwrap();
        let refused = check_with("500 Down", "403 Forbidden").unwrap_err().to_string();
        assert!(refused.contains("no credentials from") && refused.contains("500"), "{refused}");
        while store.client.bucket.renewal.as_ref().unwrap().is_overdue() {
            check_with(DONE, TAKEN).unwrap();
            std::thread::sleep(std::time::Duration::from_millis(100));
        }
        check_with(HANG, TAKEN).unwrap();
    }
}
