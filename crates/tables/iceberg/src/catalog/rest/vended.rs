//! The files of one table, reached with credentials that the catalog hands out. They are asked for at the first request,
//! after half their life, and when the store refuses them. If the catalog fails, the last ones serve until the store refuses
//! them. They stay in memory, and no message repeats them.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::Value;
use thetis_object::{
    Cause, ObjectError, ObjectInfo, ObjectKey, ObjectStore, Page, Request, Settings, TableBuckets,
    Vended,
};
use uuid::Uuid;

use super::client::{Client, RENEWAL_BACKOFF};
use crate::storage::{parts, split};

/// How long credentials are used at least, so that a wrong clock does not flood the catalog.
const USED_MIN: Duration = Duration::from_secs(1);
/// How long they are used at most.
const USED_MAX: Duration = Duration::from_secs(30 * 60);
/// How long they are used if the catalog does not say when they expire.
const USED_UNTOLD: Duration = Duration::from_secs(5 * 60);

/// A table, and where it is.
pub(super) struct Place {
    /// Its path in the catalog.
    pub(super) path: String,
    pub(super) uuid: Uuid,
    pub(super) location: String,
    /// The address of its bucket.
    pub(super) address: String,
    pub(super) settings: Settings,
}

pub(super) struct VendedObjects {
    client: Arc<Client>,
    buckets: Arc<TableBuckets>,
    place: Place,
    /// The bucket with the latest credentials, and when to ask for the next.
    lease: Mutex<Option<(Arc<dyn ObjectStore>, Duration)>>,
}

impl VendedObjects {
    pub(super) fn new(client: Arc<Client>, buckets: Arc<TableBuckets>, place: Place) -> Self {
        VendedObjects { client, buckets, place, lease: Mutex::default() }
    }

    /// The bucket with valid credentials, other than those of `refused`.
    fn store(
        &self,
        refused: Option<&Arc<dyn ObjectStore>>,
    ) -> Result<Arc<dyn ObjectStore>, String> {
        // Held while the catalog is asked, so that one request serves all that wait.
        let mut lease = self.lease.lock();
        let clock = &self.client.clock;
        let now = clock.monotonic();
        let usable =
            lease.as_mut().filter(|(store, _)| refused.is_none_or(|it| !Arc::ptr_eq(it, store)));
        if let Some((store, _)) = usable.as_ref().filter(|(_, until)| now < *until) {
            return Ok(store.clone());
        }
        let (table, catalog) = match (self.client.delegated(&self.place.path), usable) {
            (Err(error), Some((store, until))) => {
                tracing::warn!(%error, "the credentials of a table were not renewed; the last ones are used");
                *until = clock.monotonic() + RENEWAL_BACKOFF;
                return Ok(store.clone());
            }
            (loaded, _) => loaded.map_err(|error| error.to_string())?,
        };
        let (vended, expires_ms) = self.checked(&table, catalog)?;
        let store = self.buckets.open(&self.place.address, &self.place.settings, Some(&vended));
        let store = store.map_err(|error| error.to_string())?;
        *lease = Some((store.clone(), now + used_for(expires_ms, clock.wall_ms())));
        Ok(store)
    }

    fn checked(&self, table: &Value, catalog: &Value) -> Result<(Vended, Option<i64>), String> {
        let Place { uuid, location, .. } = &self.place;
        if table["metadata"]["table-uuid"].as_str().and_then(|it| it.parse().ok()) != Some(*uuid) {
            return Err("the table was replaced in the catalog".to_owned());
        }
        let (vended, expires_ms) = credentials(table, catalog, location).ok_or_else(|| {
            format!(
                "the catalog hands out no credentials for {location}; turn that on in the catalog, \
                 or give the node its own and leave table.catalog_vended_credentials off"
            )
        })?;
        let is_plain = |url: &str| url.trim_start().to_ascii_lowercase().starts_with("http:");
        let is_used = !self.place.address.contains("endpoint=");
        if is_used
            && vended.endpoint.as_deref().is_some_and(is_plain)
            && !is_plain(&self.client.options.url)
        {
            return Err("the catalog names an endpoint without TLS; to use it, put it into \
                        table.location"
                .to_owned());
        }
        Ok((vended, expires_ms))
    }

    fn with<T>(
        &self,
        request: Request,
        key: &ObjectKey,
        call: impl Fn(&dyn ObjectStore) -> Result<T, ObjectError>,
    ) -> Result<T, ObjectError> {
        let unsent = |detail| {
            let (what, key) = (request.word(), key.clone());
            ObjectError::Refused { what, key, cause: Cause::Denied, detail }
        };
        let store = self.store(None).map_err(unsent)?;
        match call(&*store) {
            // To HEAD with an expired token, S3 responds with a bare status 400.
            Err(ObjectError::Refused { cause: Cause::Denied | Cause::Internal, .. }) => {
                call(&*self.store(Some(&store)).map_err(unsent)?)
            }
            done => done,
        }
    }
}

impl ObjectStore for VendedObjects {
    fn create(&self, key: &ObjectKey, parts: &[Bytes]) -> Result<(), ObjectError> {
        self.with(Request::Create, key, |store| store.create(key, parts))
    }

    fn read(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes, ObjectError> {
        self.with(Request::Read, key, |store| store.read(key, range.clone()))
    }

    fn head(&self, key: &ObjectKey) -> Result<Option<ObjectInfo>, ObjectError> {
        self.with(Request::Head, key, |store| store.head(key))
    }

    fn list(
        &self,
        prefix: &ObjectKey,
        after: Option<&ObjectKey>,
        keys_max: usize,
    ) -> Result<Page, ObjectError> {
        self.with(Request::List, prefix, |store| store.list(prefix, after, keys_max))
    }

    fn delete(&self, key: &ObjectKey) -> Result<(), ObjectError> {
        self.with(Request::Delete, key, |store| store.delete(key))
    }
}

fn used_for(expires_ms: Option<i64>, now_ms: i64) -> Duration {
    expires_ms.map_or(USED_UNTOLD, |expires_ms| {
        let left = u64::try_from(expires_ms.saturating_sub(now_ms)).unwrap_or(0);
        Duration::from_millis(left / 2).clamp(USED_MIN, USED_MAX)
    })
}

/// Whether credentials for `prefix` are for all files in `location`.
fn covers(prefix: &str, location: &str) -> bool {
    let spelled = |url| {
        let (scheme, bucket, key) = parts(url);
        format!("{}/", format!("{scheme}://{bucket}/{key}").trim_end_matches('/'))
    };
    location.starts_with(prefix) || spelled(location).starts_with(&spelled(prefix))
}

/// The credentials for `location` in a loaded `table`, and when they expire. `catalog` is the response to `/v1/config`.
fn credentials(table: &Value, catalog: &Value, location: &str) -> Option<(Vended, Option<i64>)> {
    let listed = table["storage-credentials"].as_array().into_iter().flatten();
    let listed = listed.filter_map(|it| Some((it["prefix"].as_str()?, &it["config"])));
    let best = listed.filter(|it| covers(it.0, location)).max_by_key(|it| it.0.len());
    let best = best.map_or(&Value::Null, |it| it.1);
    let all = [best, &table["config"], &catalog["overrides"], &catalog["defaults"]];
    let setting = |keys: &[&str]| all.iter().find_map(|config| text(config, keys));
    let (scheme, rest) = split(location);
    // The parts of one credential come from one place.
    all[..2].iter().find_map(|config| {
        let mut vended = Vended::default();
        let expires = match scheme {
            "s3" => {
                vended.key_id = Some(text(config, &["s3.access-key-id"])?);
                vended.secret = text(config, &["s3.secret-access-key"])?;
                vended.session_token = text(config, &["s3.session-token"]);
                vended.region = setting(&["s3.region", "client.region"]);
                vended.endpoint = setting(&["s3.endpoint"]);
                text(config, &["s3.session-token-expires-at-ms"])
            }
            "gs" => {
                vended.secret = text(config, &["gcs.oauth2.token"])?;
                vended.endpoint = setting(&["gcs.service.host"]);
                text(config, &["gcs.oauth2.token-expires-at"])
            }
            _ => {
                let host = rest.split('/').next()?.split_once('@')?.1;
                vended.secret = of_account(config, "adls.sas-token", host)?;
                let named =
                    all.iter().find_map(|it| of_account(it, "adls.connection-string", host));
                let is_public = host.ends_with(".core.windows.net");
                let its = || format!("https://{}", host.replacen(".dfs.", ".blob.", 1));
                vended.endpoint =
                    named.filter(|it| it.starts_with("http")).or_else(|| (!is_public).then(its));
                of_account(config, "adls.sas-token-expires-at-ms", host)
            }
        };
        let expires = expires.or_else(|| text(config, &["expiration-time"]));
        Some((vended, expires.and_then(|ms| ms.parse().ok())))
    })
}

/// The first of `keys` that has a value.
fn text(config: &Value, keys: &[&str]) -> Option<String> {
    keys.iter().find_map(|key| match &config[*key] {
        Value::String(text) if !text.is_empty() => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    })
}

/// A setting of Azure. Catalogs end its key with either host of the account, with its name, or with nothing.
fn of_account(config: &Value, key: &str, host: &str) -> Option<String> {
    let (dfs, blob) = (host.replacen(".blob.", ".dfs.", 1), host.replacen(".dfs.", ".blob.", 1));
    let [dfs, blob, name] = [&dfs, &blob, host.split('.').next()?].map(|it| format!("{key}.{it}"));
    text(config, &[&dfs, &blob, &name, key])
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{Shutdown, TcpListener};

    use serde_json::json;
    use thetis_types::clock::ManualClock;

    use super::*;
    use crate::RestOptions;

    /// The URL of a catalog that responds with these statuses in turn, and with one body that fits every request.
    fn catalog(statuses: Vec<u16>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let body = json!({
            "access_token": "token",
            "metadata": { "table-uuid": Uuid::nil() },
            "config": { "s3.access-key-id": "key", "s3.secret-access-key": "secret" },
        });
        std::thread::spawn(move || {
            for status in statuses {
                let mut stream = listener.accept().unwrap().0;
                stream.read_exact(&mut [0]).unwrap();
                write!(stream, "HTTP/1.0 {status} So\r\n\r\n{body}").unwrap();
                stream.shutdown(Shutdown::Write).unwrap();
                stream.read_to_end(&mut Vec::new()).unwrap();
            }
        });
        url
    }

    #[test]
    fn a_token_and_credentials_outlast_a_failed_renewal() {
        // The login, the config and the table; twice the login and the table; the table.
        let url = catalog(vec![200, 200, 200, 500, 200, 500, 500, 500]);
        let login = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&login, "client:secret").unwrap();
        let place = Place {
            path: "t".to_owned(),
            uuid: Uuid::nil(),
            location: "s3://bucket/t".to_owned(),
            address: format!("s3://bucket?endpoint={url}"),
            settings: Settings::default(),
        };
        let options = RestOptions {
            url,
            warehouse: None,
            namespace: String::new(),
            token_file: None,
            credentials_file: Some(login.path().to_owned()),
            oauth_url: None,
            oauth_scope: String::new(),
            ca_file: None,
            timeout: USED_MAX,
            signing: None,
            prefers_vended: true,
            bucket: None,
        };
        let clock = Arc::new(ManualClock::default());
        let client = Arc::new(Client::new(options, clock.clone()).unwrap());
        let objects = VendedObjects::new(client, Arc::new(TableBuckets::new().unwrap()), place);
        let [first, second, third] = [(); 3].map(|()| {
            clock.advance(3 * USED_MAX);
            objects.store(None).unwrap()
        });
        assert!(!Arc::ptr_eq(&first, &second) && Arc::ptr_eq(&second, &third));
        assert!(objects.store(Some(&third)).is_err());
    }

    #[test]
    fn the_longest_prefix_of_the_location_goes_over_the_config() {
        let keys = |id| json!({ "s3.access-key-id": id, "s3.secret-access-key": "s" });
        let listed = |prefix| json!({ "prefix": prefix, "config": keys(prefix) });
        let mut table = json!({
            "config": keys("config"),
            "storage-credentials": (["s3://b/t/", "s3://b", "s3://b/t/other"].map(listed)),
        });
        table["config"]["s3.session-token"] = "of the config".into();
        let catalog = json!({ "defaults": { "client.region": "there" } });
        let found = |location| credentials(&table, &catalog, location).unwrap().0;
        for (location, id) in
            [("s3a://b/t", "s3://b/t/"), ("s3://b/t2", "s3://b"), ("s3://c", "config")]
        {
            let Vended { key_id, session_token, region, .. } = found(location);
            assert_eq!((key_id.unwrap(), region.unwrap()), (id.to_owned(), "there".to_owned()));
            assert_eq!(session_token.is_some(), id == "config");
        }
        assert!(credentials(&table, &catalog, "gs://b/t").is_none());
    }

    #[test]
    fn a_signature_of_azure_is_that_of_the_account() {
        for name in ["me", "me.dfs.cloud.invalid", "me.blob.cloud.invalid"] {
            let table = json!({ "config": {
                "adls.sas-token.me2": "other",
                format!("adls.sas-token.{name}"): "sig=1",
                format!("adls.sas-token-expires-at-ms.{name}"): "7",
            } });
            let location = "abfss://c@me.dfs.cloud.invalid/t";
            let (vended, expires_ms) = credentials(&table, &Value::Null, location).unwrap();
            assert_eq!((&*vended.secret, expires_ms), ("sig=1", Some(7)));
            assert_eq!(vended.endpoint.unwrap(), "https://me.blob.cloud.invalid");
        }
    }

    #[test]
    fn credentials_are_used_for_half_their_life_within_limits() {
        let seconds = |expires_ms| used_for(expires_ms, 1_000).as_secs();
        let lives = [Some(61_000), Some(i64::MIN), Some(i64::MAX), None];
        assert_eq!(lives.map(seconds), [30, 1, 1_800, 300]);
    }
}
