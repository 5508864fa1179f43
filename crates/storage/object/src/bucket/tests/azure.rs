//! Azure Blob Storage: which credentials are chosen, and what its refusals mean. Every address is that of a server here.

use super::*;
use crate::bucket::azure::bucket;

const ACCOUNT: (&str, &str) = ("AZURE_STORAGE_ACCOUNT", "name");
const KEY: (&str, &str) = ("AZURE_STORAGE_KEY", "a2V5");

/// A store that has every blob for requests that have `proof`, and refuses any other.
fn picky(proof: &'static str) -> String {
    server(move |_, headers| {
        Some(match headers.contains(proof) {
            true => ("409 Conflict", error("BlobAlreadyExists")),
            false => ("403 Forbidden", error("AuthenticationFailed")),
        })
    })
}

/// A service that gives tokens, and the requests that it got.
fn tokens() -> (String, Arc<Mutex<Vec<String>>>) {
    let asked = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&asked);
    let url = server(move |request, _| {
        seen.lock().push(request.to_owned());
        let token = r#"{"access_token": "given", "expires_in": 3600, "expires_on": "4000000000"}"#;
        Some((DONE, token.to_owned()))
    });
    (url, asked)
}

#[test]
fn the_metadata_service_is_asked_only_if_the_address_says_so() {
    let (identity, asked) = tokens();
    let mut given = vec![ACCOUNT, ("IDENTITY_ENDPOINT", &*identity), ("AZURE_CLIENT_ID", "app")];
    let plain = address(Some(&picky("bearer given")));
    let why = bucket(&plain, &variables(&given)).err().unwrap().to_string();
    assert!(why.contains("AZURE_STORAGE_KEY") && why.contains("credentials=instance"), "{why}");
    // Nor is it a way out when the key is refused.
    given.push(KEY);
    let refused = check(&engine(bucket(&plain, &variables(&given)).unwrap())).unwrap_err();
    assert!(matches!(refused, ObjectError::Refused { cause: Cause::Denied, .. }), "{refused}");
    assert_eq!(asked.lock().len(), 0);

    let asking = Address { asks_instance: true, ..plain };
    check(&engine(bucket(&asking, &variables(&given)).unwrap())).unwrap();
    let asked = asked.lock().clone();
    assert!(asked.len() == 1 && asked[0].contains("client_id=app"), "{asked:?}");
}

#[test]
fn the_first_source_that_is_configured_is_used() {
    let (authority, asked) = tokens();
    let file = tempfile::NamedTempFile::new().unwrap();
    let application = [
        ACCOUNT,
        ("AZURE_CLIENT_ID", "app"),
        ("AZURE_TENANT_ID", "tenant"),
        ("AZURE_AUTHORITY_HOST", &*authority),
    ];
    let rows = [
        (KEY, "authorization: sharedkey name:"),
        (("AZURE_STORAGE_SAS_TOKEN", "?sv=1&sig=s"), "?sv=1&sig=s "),
        (("AZURE_FEDERATED_TOKEN_FILE", file.path().to_str().unwrap()), "bearer given"),
        (("AZURE_CLIENT_SECRET", "secret"), "bearer given"),
    ];
    for (from, ((name, _), proof)) in rows.iter().enumerate() {
        let sources = rows[from..].iter().map(|(variable, _)| *variable);
        let given: Vec<_> = sources.chain(application).collect();
        let bucket = bucket(&address(Some(&picky(proof))), &variables(&given)).unwrap();
        assert!(bucket.credentials.name.contains(name), "{}", bucket.credentials.name);
        check(&engine(bucket)).unwrap();
    }
    assert_eq!(*asked.lock(), ["post /tenant/oauth2/v2.0/token"; 2]);
}

#[test]
fn a_connection_string_names_account_endpoint_and_key() {
    let endpoint = picky("authorization: sharedkey other:");
    let text = format!("AccountName=other;AccountKey=a2V5cw==;BlobEndpoint={endpoint}/other/;");
    let given = variables(&[("AZURE_STORAGE_CONNECTION_STRING", &text)]);
    let bucket = bucket(&address(None), &given).unwrap();
    assert_eq!(bucket.endpoint, Some(format!("{endpoint}/other")));
    check(&engine(bucket)).unwrap();
}

#[test]
fn half_of_a_way_is_told_and_not_replaced_by_another() {
    for (given, what) in [
        (&[KEY][..], "`account=NAME`"),
        (&[ACCOUNT, ("AZURE_CLIENT_SECRET", "hidden")], "but not AZURE_CLIENT_ID"),
        (&[ACCOUNT, ("AZURE_STORAGE_KEY", "hidden!")], "from AZURE_STORAGE_KEY are unusable"),
        (&[ACCOUNT, ("AZURE_STORAGE_SAS_TOKEN", "hidden")], "SAS_TOKEN are unusable"),
    ] {
        let why = bucket(&address(Some("http://127.0.0.1:1")), &variables(given))
            .err()
            .unwrap()
            .to_string();
        assert!(why.contains(what) && !why.contains("hidden"), "{why}");
    }
}

#[test]
fn refusals_that_last_are_told_from_those_that_pass() {
    let expired = "<Error><Code>AuthenticationFailed</Code><Message>so</Message>\
                   <AuthenticationErrorDetail>Signature not valid in the specified time frame: Start\
                   </AuthenticationErrorDetail></Error>";
    for (status, body, expected) in [
        ("403 Forbidden", expired.to_owned(), Cause::Expired),
        ("403 Forbidden", error("AuthorizationPermissionMismatch"), Cause::Denied),
        ("409 Conflict", error("ContainerBeingDeleted"), Cause::Unfit),
    ] {
        let endpoint = server(move |_, _| Some((status, body.clone())));
        let store = engine(bucket(&address(Some(&endpoint)), &variables(&[ACCOUNT, KEY])).unwrap());
        for refused in [check(&store), store.delete(&key("a"))] {
            let Err(ObjectError::Refused { cause, .. }) = refused else { panic!("{refused:?}") };
            assert_eq!(cause, expected);
        }
    }
}

/// Nothing is sent.
#[test]
fn other_programs_are_given_a_host_in_the_cloud_of_the_endpoint() {
    let url = |address: &Address| bucket(address, &variables(&[ACCOUNT, KEY])).unwrap().url;
    for (endpoint, host) in [
        ("https://name.blob.cloud.invalid", "name.dfs.cloud.invalid"),
        ("https://name.privatelink.blob.cloud.invalid:443/", "name.dfs.cloud.invalid"),
        ("https://name.z7.blob.cloud.invalid", "name.z7.dfs.cloud.invalid"),
        ("http://127.0.0.1:1/name", "name.dfs.core.windows.net"),
    ] {
        let address = address(Some(endpoint));
        assert_eq!(url(&address), format!("abfss://bucket@{host}"));
        let blobs = Address { names_blob_host: true, ..address };
        assert_eq!(url(&blobs), format!("wasbs://bucket@{}", host.replace("dfs", "blob")));
    }
}
