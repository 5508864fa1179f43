//! Azure Blob Storage on Azurite, and Google Cloud Storage on a mock: the contract of the object port, its refusals, and a
//! node that is killed, verified and recovered from the bucket.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use thetis_e2e::azurite::{self, Azurite};
use thetis_e2e::gcs::{self, GcsMock};
use thetis_e2e::server::{Server, Stop, run};
use thetis_e2e::wire::batch::{Codec, Producer, Record, encode, now_ms};
use thetis_object::conformance::{self, key};
use thetis_object::{Cause, ObjectError, ObjectStore, Settings};
use thetis_types::clock::{Clock, ManualClock};

const TOPIC: &str = "orders";
const RECORDS: i64 = 10;

/// One cloud's store.
struct Cloud<'a> {
    /// The address of a prefix in a bucket.
    url: &'a dyn Fn(&str, &str) -> String,
    bucket: &'a str,
    /// What the store takes as the secret of the settings.
    secret: &'a str,
    /// The environment of a node.
    credentials: &'a [(&'a str, &'a str)],
    /// The code of a missing bucket.
    no_bucket: &'a str,
}

fn open(url: &str, secret: &str) -> Arc<dyn ObjectStore> {
    let settings = Settings { secret_key: Some(secret.to_owned()), ..Settings::default() };
    let clock: Arc<dyn Clock> = Arc::new(ManualClock::default());
    thetis_object::open(url, &settings, &clock).expect("the address is right")
}

/// Why `store` refuses each kind of request.
fn refusals(store: &dyn ObjectStore) -> [Cause; 4] {
    let name = key("a");
    let (create, read) = (store.create(&name, &[]), store.read(&name, 0..1).map(drop));
    let (list, delete) = (store.list(&name, None, 1).map(drop), store.delete(&name));
    [create, read, list, delete].map(|refused| match refused {
        Err(ObjectError::Refused { cause, .. }) => cause,
        other => panic!("it is not refused: {other:?}"),
    })
}

fn produce(server: &Server, offset: i64) {
    let mut connection = server.connect();
    let record = Record::new(now_ms(), offset.to_string().as_bytes());
    let batch = encode(&[record], Codec::None, Producer::ANONYMOUS);
    let produced = connection.produce(TOPIC, 0, &batch).expect("the server responds");
    assert_eq!((produced.code, produced.base_offset), (0, offset));
}

fn read_back(server: &Server, end: i64) {
    let mut connection = server.connect();
    for offset in 0..end {
        let fetched = connection.fetch_now(TOPIC, 0, offset);
        assert_eq!((fetched.code, fetched.high_watermark), (0, end));
        let (found, record) = fetched.batches[0].records().remove(0);
        assert_eq!((found, record.value), (offset, Some(offset.to_string().into_bytes())));
    }
}

impl Cloud<'_> {
    fn keeps_the_contract(&self) {
        let next = AtomicU32::new(0);
        conformance::suite(&|| {
            let prefix = format!("suite/{}", next.fetch_add(1, Ordering::Relaxed));
            open(&(self.url)(self.bucket, &prefix), self.secret)
        });
        assert_eq!(refusals(&*open(&(self.url)("missing", "a"), self.secret)), [Cause::Unfit; 4]);
    }

    fn serves_a_node(&self) {
        let url = (self.url)(self.bucket, "node");
        let mut server = Server::builder()
            .flags(["--objects", &url, "--objects-linger=0ms"])
            .variables(self.credentials)
            .start();
        let mut connection = server.connect();
        connection.create_topic(TOPIC, 1, &[("thetis.profile", "OBJECT_WAL_SYNC_OBJECT")]);
        (0..RECORDS).for_each(|offset| produce(&server, offset));
        server.restart(Stop::Kill);
        read_back(&server, RECORDS);
        server.stop(Stop::Term);

        let data = server.data().expect("the server is ours");
        let command = |act: &str, flag: &str, url: &str| {
            let mut command = run(act);
            command.envs(self.credentials.iter().copied()).args([flag, url]);
            command
        };
        let verified = command("verify", "--objects", &url).arg("--data").arg(&data).output();
        let verified = verified.expect("the program can be started");
        assert!(verified.status.success(), "{verified:?}");
        let mut lost = command("recover", "--from", &(self.url)("missing", "node"));
        let lost = lost.arg("--dry-run").arg("--data").arg(data.join("new")).output();
        let lost = lost.expect("the program can be started");
        let said = String::from_utf8_lossy(&lost.stderr);
        assert!(!lost.status.success() && said.contains(self.no_bucket), "{lost:?}");

        server.recover();
        server.start_again();
        produce(&server, RECORDS);
        read_back(&server, RECORDS + 1);
    }
}

/// One test, because the emulator takes seconds to start.
#[test]
#[ignore = "ci: azurite"]
fn azure_keeps_the_contract_and_serves_a_node() {
    let emulator = Azurite::start();
    let cloud = Cloud {
        url: &|container, prefix| emulator.url(container, prefix),
        bucket: azurite::CONTAINER,
        secret: azurite::KEY,
        credentials: &[("AZURE_STORAGE_SAS_TOKEN", azurite::SAS_TOKEN)],
        no_bucket: "ContainerNotFound",
    };
    cloud.keeps_the_contract();
    let stranger = open(&emulator.url(azurite::CONTAINER, "a"), "d3Jvbmc=");
    assert_eq!(refusals(&*stranger), [Cause::Denied; 4]);
    let missing = open(&emulator.url("missing", "a"), azurite::KEY).head(&key("a"));
    assert!(
        matches!(missing, Err(ObjectError::Refused { cause: Cause::Unfit, .. })),
        "{missing:?}"
    );
    cloud.serves_a_node();
}

#[test]
fn google_keeps_the_contract_and_serves_a_node() {
    let mock = GcsMock::start();
    let made = Command::new("openssl").args(["genpkey", "-algorithm", "RSA"]).output();
    let account = serde_json::json!({
        "type": "service_account",
        "private_key": String::from_utf8_lossy(&made.expect("openssl can be started").stdout),
        "private_key_id": "1",
        "client_email": "tests@example.com",
    });
    let file = tempfile::NamedTempFile::new().expect("a temporary file can be made");
    std::fs::write(&file, account.to_string()).expect("the file can be written");
    let path = file.path().display().to_string();
    let cloud = Cloud {
        url: &|bucket, prefix| mock.url(bucket, prefix),
        bucket: gcs::BUCKET,
        secret: gcs::TOKEN,
        credentials: &[("GOOGLE_APPLICATION_CREDENTIALS", &path)],
        no_bucket: "NoSuchBucket",
    };
    cloud.keeps_the_contract();
    assert_eq!(refusals(&*open(&mock.url(gcs::BUCKET, "a"), "wrong")), [Cause::Expired; 4]);
    cloud.serves_a_node();
}
