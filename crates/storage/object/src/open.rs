//! Addresses of object stores: from the text of an operator to an engine. Owns what an address may
//! say; which address is used for what is decided above.

use std::sync::Arc;

use reqwest::Url;
use thetis_types::clock::Clock;

use crate::bucket::service::{self, Address, Bucket, Variables};
use crate::bucket::{self, BucketObjects};
use crate::local::LocalObjects;
use crate::memory::MemoryObjects;
use crate::{ObjectKey, ObjectStore, OpenError, Settings, SetupError};

/// The object store at `address`: `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX`, `az://CONTAINER/PREFIX`,
/// `file:///DIRECTORY`, or `memory:` for an empty one that lives as long as the process. What the address
/// says of a bucket goes over `settings`. A bucket is not asked for anything yet, so that a node can start
/// while its store is away.
///
/// # Errors
/// See [`OpenError`].
pub fn open(
    address: &str,
    settings: &Settings,
    clock: &Arc<dyn Clock>,
) -> Result<Arc<dyn ObjectStore>, OpenError> {
    let url = parse(address)?;
    let wrong = |what: &str| wrong(&url, what);
    if matches!(url.scheme(), "memory" | "file") && url.query().is_some() {
        return Err(wrong("only the address of a bucket takes parameters"));
    }
    match url.scheme() {
        "memory" => Ok(Arc::new(MemoryObjects::new(Arc::clone(clock)))),
        "file" => {
            let directory = url.to_file_path().map_err(|()| wrong("it names another machine"))?;
            let opened = LocalObjects::open(&directory, clock);
            opened
                .map(|store| Arc::new(store) as Arc<dyn ObjectStore>)
                .map_err(|source| OpenError::Directory { directory, source })
        }
        _ => {
            let (connect, address, prefix) = locate(&url, settings)?;
            connect(&address, &service::environment())
                .and_then(|bucket| Ok(BucketObjects::new(bucket, prefix.as_ref(), settings)?))
                .map(|store| Arc::new(store) as Arc<dyn ObjectStore>)
                .map_err(|detail| OpenError::Bucket { bucket: address.bucket, detail })
        }
    }
}

pub(crate) fn parse(address: &str) -> Result<Url, OpenError> {
    let url = Url::parse(address).map_err(|error| OpenError::Address {
        address: address.to_owned(),
        what: error.to_string(),
    })?;
    if !url.username().is_empty() || url.password().is_some() {
        let what = "it holds credentials, which belong into the settings or the environment";
        return Err(wrong(&url, what));
    }
    Ok(url)
}

fn wrong(url: &Url, what: &str) -> OpenError {
    OpenError::Address { address: shown(url), what: what.to_owned() }
}

/// The cloud, the bucket and the prefix that `url` names.
pub(crate) fn locate(
    url: &Url,
    settings: &Settings,
) -> Result<(Connect, Address, Option<ObjectKey>), OpenError> {
    let connect = cloud(url.scheme()).map_err(|what| wrong(url, &what))?;
    let address = bucket_address(url, settings).map_err(|what| wrong(url, &what))?;
    let prefix = match url.path().trim_matches('/') {
        "" => None,
        path => Some(ObjectKey::new(path).map_err(|error| wrong(url, &error.to_string()))?),
    };
    Ok((connect, address, prefix))
}

/// Makes the client of one cloud.
pub(crate) type Connect = fn(&Address, &Variables) -> Result<Bucket, SetupError>;

fn cloud(scheme: &str) -> Result<Connect, String> {
    match scheme {
        #[cfg(feature = "s3")]
        "s3" => Ok(bucket::s3::bucket),
        #[cfg(feature = "gcs")]
        "gs" => Ok(bucket::gcs::bucket),
        #[cfg(feature = "azure")]
        "az" => Ok(bucket::azure::bucket),
        _ => {
            let features = [("s3", "s3"), ("gs", "gcs"), ("az", "azure")];
            Err(match features.iter().find(|(its, _)| *its == scheme) {
                Some((_, feature)) => {
                    format!("this program was built without the feature `{feature}`")
                }
                None => "its scheme is unknown".to_owned(),
            })
        }
    }
}

/// What `url` says of a bucket, over `settings`.
fn bucket_address(url: &Url, settings: &Settings) -> Result<Address, String> {
    let bucket = url.host_str().ok_or("it names no bucket")?.to_owned();
    let mut address = Address { bucket, settings: settings.clone(), ..Address::default() };
    for (name, value) in url.query_pairs() {
        match (url.scheme(), name.as_ref()) {
            (_, "endpoint") => address.settings.endpoint = Some(value.into_owned()),
            ("s3", "region") => address.settings.region = Some(value.into_owned()),
            ("az", "account") => address.settings.access_key = Some(value.into_owned()),
            ("az", "paths") if matches!(&*value, "abfss" | "wasbs") => {
                address.names_blob_host = value == "wasbs";
            }
            ("az", "paths") => return Err("`paths` can only be `abfss` or `wasbs`".to_owned()),
            (_, "credentials") if value == "instance" => address.asks_instance = true,
            (_, "credentials") => return Err("`credentials` can only be `instance`".to_owned()),
            (_, other) => return Err(format!("it has no parameter {other:?}")),
        }
    }
    Ok(address)
}

/// An address without user and parameters: they may hold what no log should.
fn shown(url: &Url) -> String {
    format!("{}://{}{}", url.scheme(), url.host_str().unwrap_or_default(), url.path())
}

#[cfg(all(test, feature = "s3"))]
mod tests {
    use bytes::Bytes;
    use thetis_types::ErrorKind;
    use thetis_types::clock::ManualClock;

    use super::*;
    use crate::conformance::key;

    fn try_open(address: &str) -> Result<Arc<dyn ObjectStore>, OpenError> {
        let clock: Arc<dyn Clock> = Arc::new(ManualClock::default());
        let (access_key, secret_key) = (Some("key".to_owned()), Some("c2VjcmV0".to_owned()));
        open(address, &Settings { access_key, secret_key, ..Settings::default() }, &clock)
    }

    #[test]
    fn an_address_chooses_the_engine() {
        let home = tempfile::tempdir().unwrap();
        let directory = format!("file://{}/new/objects", home.path().display());
        for address in ["memory:", &directory] {
            let store = try_open(address).unwrap();
            store.create(&key("a"), &[Bytes::from_static(b"x")]).unwrap();
            assert_eq!(store.read(&key("a"), 0..1).unwrap(), "x");
        }
        assert!(home.path().join("new/objects/a").is_file());
        try_open("s3://bucket").unwrap();
        try_open("s3://bucket/some/prefix/?endpoint=http://127.0.0.1:1&region=eu-1").unwrap();
    }

    #[test]
    #[cfg(all(feature = "gcs", feature = "azure"))]
    fn each_cloud_has_its_scheme_and_its_parameters() {
        let place = |address: &str| try_open(address).unwrap().place().unwrap().to_string();
        let at = "endpoint=http://127.0.0.1:1/";
        assert_eq!(place(&format!("gs://bucket/p?{at}")), "gs://bucket/p at http://127.0.0.1:1");
        let azure = format!("az://container/p?account=name&{at}name");
        assert_eq!(place(&azure), "az://container/p at http://127.0.0.1:1/name");
        for (address, what) in [
            (format!("gs://bucket?region=eu&{at}"), "no parameter \"region\""),
            (format!("gs://bucket?account=name&{at}"), "no parameter \"account\""),
            (format!("az://container?sig=hidden&{at}"), "no parameter \"sig\""),
            (format!("az://container?{at}%3Fsig=hidden"), "without a user or parameters"),
            (format!("az://Container?{at}"), "3 to 63 small letters"),
            (format!("az://container?account=hidden.example&{at}"), "3 to 24 small letters"),
            ("gs://bucket?endpoint=127.0.0.1:1".to_owned(), "the endpoint must be"),
        ] {
            let told = try_open(&address).err().expect(&address).to_string();
            assert!(told.contains(what) && !told.contains("hidden"), "{told}");
        }
    }

    #[test]
    fn a_wrong_address_is_told_with_what_is_wrong_and_without_secrets() {
        for (address, what) in [
            ("objects", "relative URL"),
            ("ftp://bucket", "scheme is unknown"),
            ("s3:///prefix", "names no bucket"),
            ("s3://bucket/a//b", "segment is empty"),
            ("s3://bucket?secret_key=hidden", "no parameter \"secret_key\""),
            ("s3://user:hidden@bucket", "credentials"),
            ("s3://bucket?credentials=hidden", "can only be `instance`"),
            ("file://elsewhere/objects", "another machine"),
            ("memory:?region=eu", "takes parameters"),
        ] {
            let error = try_open(address).err().expect(address);
            assert_eq!(error.kind(), ErrorKind::Invalid);
            let told = error.to_string();
            assert!(told.contains(what) && !told.contains("hidden"), "{told}");
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        let beneath = format!("{}/objects", file.path().display());
        let error = try_open(&format!("file://{beneath}")).err().unwrap();
        assert!(error.to_string().contains(&beneath), "{error}");
    }
}
