//! What the engine makes of a server in trouble: a few lines of HTTP play one. That it keeps the
//! contract on a real one is tested in `tests/e2e/object.rs` and `tests/e2e/clouds.rs`.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use thetis_types::sync::Mutex;

use super::service::{Address, Variables};
use super::*;
use crate::conformance::key;

#[cfg(feature = "azure")]
mod azure;
#[cfg(feature = "gcs")]
mod gcs;
mod listing;
mod repeats;
mod slow;
#[cfg(all(feature = "gcs", feature = "azure"))]
mod vended;

const DONE: &str = "200 OK";
const TAKEN: &str = "412 Precondition Failed";

/// What a server says: a status and a body; or it ends the connection.
type ScriptedResponse = Option<(&'static str, String)>;

/// The address of a server that gives each request to `answer`: its method and path, and its headers, all in
/// small letters.
fn server(answer: impl Fn(&str, &str) -> ScriptedResponse + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let mut hanging = Vec::new();
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let (request, headers) = read_request(&stream);
            if let Some((status, body)) = answer(&request, &headers) {
                if status == slow::HANG {
                    hanging.push(stream);
                    continue;
                }
                let head = format!("HTTP/1.1 {status}\r\netag: \"e\"\r\nconnection: close\r\n");
                // The client may have given the request up.
                let _sent = write!(stream, "{head}content-length: {}\r\n\r\n{body}", body.len());
            }
        }
    });
    endpoint
}

fn error(code: &str) -> String {
    format!("<Error><Code>{code}</Code><Message>so</Message></Error>")
}

/// A store whose server gives each request to `answer`, as method and path, and says the status it
/// gets, or ends the connection.
fn store(answer: impl Fn(&str) -> Option<&'static str> + Send + 'static) -> BucketObjects {
    at(&server(move |request, _| Some((answer(request)?, error("Why")))))
}

fn at(endpoint: &str) -> BucketObjects {
    under(Some(endpoint), &[])
}

/// A store with the variables `given`, and keys where there are none among them.
fn under(endpoint: Option<&str>, given: &[(&str, &str)]) -> BucketObjects {
    let mut variables = variables(given);
    if !given.iter().any(|(name, _)| name.contains("METADATA") || name.contains("CREDENTIALS")) {
        for (name, value) in [("AWS_ACCESS_KEY_ID", "key"), ("AWS_SECRET_ACCESS_KEY", "secret")] {
            variables.insert(name.to_owned(), value.to_owned());
        }
    }
    engine(s3::bucket(&address(endpoint), &variables).unwrap())
}

fn variables(given: &[(&str, &str)]) -> Variables {
    given.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

fn address(endpoint: Option<&str>) -> Address {
    let settings = Settings { endpoint: endpoint.map(str::to_owned), ..Settings::default() };
    Address { bucket: "bucket".to_owned(), settings, ..Address::default() }
}

fn engine(bucket: Bucket) -> BucketObjects {
    BucketObjects::new(bucket, None, &Settings::default()).unwrap()
}

/// The next request, read to its end: method and path, then its headers.
fn read_request(stream: &TcpStream) -> (String, String) {
    let mut reader = BufReader::new(stream);
    let mut lines = Vec::new();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).unwrap();
        if line.trim().is_empty() {
            break;
        }
        lines.push(line.to_ascii_lowercase());
    }
    let length = lines.iter().find_map(|line| line.strip_prefix("content-length: "));
    let length = length.map_or(0, |length| length.trim().parse().unwrap());
    reader.take(length).read_to_end(&mut Vec::new()).unwrap();
    let first = lines.first().map_or("", String::as_str);
    let request = first.rsplit_once(' ').map_or("", |(request, _)| request).to_owned();
    (request, lines.concat())
}

/// Has `store` create an object where there is one: it asks the server whether it refuses that.
fn check(store: &BucketObjects) -> Result<(), ObjectError> {
    match store.create(&key("there"), &[]) {
        Err(ObjectError::Exists { .. }) => Ok(()),
        created => created,
    }
}

const TEST: &str = "put /bucket/overwrite-test";
const GONE: &str = "delete /bucket/overwrite-test";

#[test]
fn a_store_that_writes_over_objects_gets_none() {
    let requests = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&requests);
    let store = store(move |request| {
        seen.lock().push(request.to_owned());
        Some(DONE)
    });
    let refused = store.create(&key("a"), &[]).unwrap_err();
    assert!(matches!(refused, ObjectError::Refused { .. }), "{refused}");
    assert!(refused.to_string().contains("If-None-Match"), "{refused}");
    assert_eq!(*requests.lock(), [TEST, TEST, GONE]);
    assert!(!refused.is_retryable());
}

#[test]
fn a_store_without_conditions_is_found_out_by_one_request() {
    let requests = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&requests);
    let store = store(move |request| {
        seen.lock().push(request.to_owned());
        Some(if request == TEST { "501 Not Implemented" } else { DONE })
    });
    let refused = check(&store).unwrap_err();
    assert!(matches!(refused, ObjectError::Refused { cause: Cause::Unfit, .. }), "{refused}");
    assert!(refused.to_string().contains("501: Why: so"), "{refused}");
    assert_eq!(*requests.lock(), [TEST, GONE]);
}

#[test]
fn a_missing_bucket_is_no_missing_object() {
    let answer = |_: &str, _: &str| Some(("404 Not Found", error("NoSuchBucket")));
    let store = at(&server(answer));
    for refused in [check(&store), store.read(&key("a"), 0..1).map(drop), store.delete(&key("a"))] {
        let refused = refused.unwrap_err();
        assert!(matches!(refused, ObjectError::Refused { cause: Cause::Unfit, .. }), "{refused}");
    }
}

fn listed(keys: &[&str], token: Option<&str>) -> ScriptedResponse {
    let keys = keys.iter().map(|key| {
        format!(
            "<Contents><Key>{key}</Key><Size>1</Size>\
             <LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
        )
    });
    let token = token.map(|it| format!("<NextContinuationToken>{it}</NextContinuationToken>"));
    let cut = token.is_some();
    let inner = keys.collect::<String>() + &token.unwrap_or_default();
    Some((DONE, format!("<Result><IsTruncated>{cut}</IsTruncated>{inner}</Result>")))
}

#[test]
fn the_endpoint_of_the_address_goes_over_the_environment() {
    let asked = Arc::new(Mutex::new(Vec::new()));
    let server_of = |name: &'static str| {
        let asked = Arc::clone(&asked);
        server(move |_, _| {
            asked.lock().push(name);
            Some((TAKEN, String::new()))
        })
    };
    let (ours, theirs) = (server_of("ours"), server_of("theirs"));
    let given = [("AWS_ENDPOINT_URL_S3", &*theirs), ("AWS_ENDPOINT_URL", &*theirs)];
    check(&under(Some(&ours), &given)).unwrap();
    let asked_last = || {
        let mut asked = std::mem::take(&mut *asked.lock());
        asked.dedup();
        asked
    };
    assert_eq!(asked_last(), ["ours"]);
    // Without one in the address, that of the environment is used; it needs no TLS where it says so.
    for given in [&given[..1], &given[1..], &[given[1], ("AWS_ALLOW_HTTP", "true")]] {
        check(&under(None, given)).unwrap();
        assert_eq!(asked_last(), ["theirs"]);
    }
}

/// A server that takes requests signed by `good` only.
fn picky(good: Arc<Mutex<&'static str>>) -> String {
    server(move |_, headers| {
        Some(match headers.contains(&format!("credential={}/", *good.lock())) {
            true => (TAKEN, String::new()),
            false => ("400 Bad Request", error("ExpiredToken")),
        })
    })
}

#[test]
fn expired_credentials_are_renewed_where_that_can_be() {
    let good = Arc::new(Mutex::new("key"));
    let endpoint = picky(Arc::clone(&good));
    let fixed = at(&endpoint);
    check(&fixed).unwrap();
    *good.lock() = "new";
    let expired = fixed.create(&key("a"), &[]).unwrap_err();
    assert!(matches!(expired, ObjectError::Refused { cause: Cause::Expired, .. }), "{expired}");
    assert!(expired.to_string().ends_with("restart with new ones"), "{expired}");
    let expired = fixed.head(&key("a")).unwrap_err();
    assert!(matches!(expired, ObjectError::Refused { cause: Cause::Expired, .. }), "{expired}");

    let file = tempfile::NamedTempFile::new().unwrap();
    let write = |id: &str| {
        let text = format!("[default]\naws_access_key_id={id}\naws_secret_access_key=s\n");
        std::fs::write(file.path(), text).unwrap();
    };
    write("old");
    let path = file.path().to_str().unwrap();
    let renewed = under(Some(&endpoint), &[("AWS_SHARED_CREDENTIALS_FILE", path)]);
    let expired = check(&renewed).unwrap_err();
    assert!(matches!(expired, ObjectError::Refused { cause: Cause::Denied, .. }), "{expired}");
    write("new");
    check(&renewed).unwrap();
}

/// The metadata service is played by a server here; its address is always given.
#[test]
fn the_role_of_an_instance_is_used_where_it_is_asked_for() {
    let metadata = server(|request, _| {
        let role = "get /latest/meta-data/iam/security-credentials/";
        let credentials = r#"{"AccessKeyId": "role", "SecretAccessKey": "s", "Token": "t",
                              "Expiration": "2100-01-01T00:00:00Z"}"#;
        Some((
            DONE,
            match request.strip_prefix(role) {
                Some("") => "node".to_owned(),
                Some("node") => credentials.to_owned(),
                _ => "session".to_owned(),
            },
        ))
    });
    let endpoint = picky(Arc::new(Mutex::new("role")));
    check(&under(Some(&endpoint), &[("AWS_EC2_METADATA_SERVICE_ENDPOINT", &metadata)])).unwrap();
}

/// A second try of a creation whose answer was lost would meet the object of the first, and tell the
/// caller that it belongs to somebody else.
#[test]
fn a_creation_is_tried_again_only_when_it_was_refused() {
    let tries = Arc::new(Mutex::new(0));
    let counted = Arc::clone(&tries);
    let store = store(move |request| match request {
        TEST => Some(TAKEN),
        "put /bucket/busy" => {
            let mut tries = counted.lock();
            *tries += 1;
            Some(if *tries < 3 { "503 Slow Down" } else { DONE })
        }
        "put /bucket/taken" => Some(TAKEN),
        "put /bucket/lost" => {
            *counted.lock() += 1;
            None
        }
        "put /bucket/denied" => Some("403 Forbidden"),
        _ => Some("500 Internal Server Error"),
    });
    assert_eq!(store.create(&key("busy"), &[]), Ok(()));
    assert_eq!(std::mem::take(&mut *tries.lock()), 3);
    let taken = store.create(&key("taken"), &[]);
    assert_eq!(taken, Err(ObjectError::Exists { key: key("taken") }));
    let lost = store.create(&key("lost"), &[]).unwrap_err();
    assert!(matches!(lost, ObjectError::Unknown { cause: Cause::Unreachable, .. }), "{lost}");
    assert_eq!(*tries.lock(), 1);
    let failed = store.create(&key("failed"), &[]).unwrap_err();
    assert!(matches!(failed, ObjectError::Unknown { cause: Cause::Internal, .. }), "{failed}");
    let denied = store.create(&key("denied"), &[]).unwrap_err();
    assert!(matches!(denied, ObjectError::Refused { cause: Cause::Denied, .. }), "{denied}");
    assert!(denied.to_string().contains("Why: so"), "{denied}");
}

/// The port blocks, and whoever calls it may stand in the pool of another runtime, or on its very threads.
#[test]
fn it_works_and_ends_on_the_threads_of_another_runtime() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = listener.local_addr().unwrap();
    // A connection keeps the kernel from giving the port to another listener.
    let _held = (TcpStream::connect(silent).unwrap(), listener.accept().unwrap());
    drop(listener);
    let store = Arc::new(at(&format!("http://{silent}")));
    let ask = move |store: Arc<BucketObjects>| {
        let refused = store.create(&key("a"), &[]).unwrap_err();
        assert!(
            matches!(refused, ObjectError::Refused { cause: Cause::Unreachable, .. }),
            "{refused}"
        );
        drop(store);
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let pooled = Arc::clone(&store);
        tokio::task::spawn_blocking(move || ask(pooled)).await.unwrap();
        ask(store);
    });
}

#[test]
fn the_objects_of_a_shard_have_the_place_of_a_bucket_that_is_opened_at_their_prefix() {
    let open = || at("http://127.0.0.1:1");
    let whole = open();
    let own = BucketObjects { prefix: format!("{}shard-1/", whole.prefix), ..open() };
    assert_eq!(
        crate::shard::ShardObjects::new(&whole, thetis_types::ShardId(1)).place(),
        own.place()
    );
}
