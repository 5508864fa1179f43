//! From the location that a foreign catalog chose for a table to a store. Nothing outside that location is touched.
//!
//! The credentials of this process go only to the endpoint that its operator has set, or to the cloud itself.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use reqwest::Url;
use thetis_object::{ObjectStore, Settings, TableBuckets};

use super::client::Client;
use super::vended::{Place, VendedObjects};
use crate::Error;
use crate::metadata::Metadata;
use crate::storage::{Folder, open_directory, parts, split};

/// Stores that are kept open for tables that are not loaded.
const STORES_MAX: usize = 64;

pub(super) struct Locations {
    client: Arc<Client>,
    buckets: Arc<TableBuckets>,
    /// By the URL of the store, with the table's UUID if it is for that alone.
    open: Mutex<BTreeMap<String, Arc<dyn ObjectStore>>>,
}

impl Locations {
    pub(super) fn new(client: Arc<Client>) -> Result<Locations, Error> {
        let buckets = Arc::new(TableBuckets::new().map_err(Error::Unavailable)?);
        Ok(Locations { client, buckets, open: Mutex::default() })
    }

    /// The folder of the table at `path` in the catalog. Sends nothing.
    pub(super) fn folder(&self, path: &str, table: &Metadata) -> Result<Folder, Error> {
        let location = &table.location;
        let unusable = || {
            Error::Invalid(format!(
                "cannot write to {location:?}, which the catalog chose; give the catalog a \
                 warehouse in S3, Google Cloud Storage, Azure or a directory"
            ))
        };
        let (scheme, bucket, key) = parts(location);
        if scheme == "file" {
            let open = || open_directory(&Path::new("/").join(key), &self.client.clock);
            // A catalog may delete the directory with its table, which the old store takes for a lost file system.
            let store = self.cached(&format!("{location} {}", table.table_uuid), open)?;
            return Ok(Folder::whole(store, location));
        }
        let options = &self.client.options;
        let address = address(options.bucket.as_deref(), location).ok_or_else(unusable)?;
        let region = options.signing.as_ref().map(|it| it.region.clone());
        let settings = Settings { region, ..Settings::default() };
        let url = format!("{scheme}://{bucket}");
        let own = || self.cached(&url, || self.buckets.open(&address, &settings, None));
        let store = match (!options.prefers_vended).then(own) {
            Some(Ok(store)) => store,
            Some(Err(error)) if !error.lacks_credentials() => return Err(Error::invalid(error)),
            _ => self.cached(&format!("{location} {}", table.table_uuid), || {
                let (path, uuid, location) = (path.to_owned(), table.table_uuid, location.clone());
                let place = Place { path, uuid, location, address, settings };
                let store = VendedObjects::new(self.client.clone(), self.buckets.clone(), place);
                Ok::<Arc<dyn ObjectStore>, Error>(Arc::new(store))
            })?,
        };
        Folder::whole(store, &url).folder(location).ok_or_else(unusable)
    }

    fn cached<E>(
        &self,
        name: &str,
        open: impl FnOnce() -> Result<Arc<dyn ObjectStore>, E>,
    ) -> Result<Arc<dyn ObjectStore>, E> {
        let mut all = self.open.lock();
        if let Some(store) = all.get(name) {
            return Ok(store.clone());
        }
        let store = open()?;
        if all.len() >= STORES_MAX {
            all.pop_last();
        }
        all.insert(name.to_owned(), store.clone());
        Ok(store)
    }
}

pub(super) fn check(address: &str) -> Result<(), Error> {
    let buckets = TableBuckets::new().map_err(Error::Unavailable)?;
    match buckets.open(address, &Settings::default(), None) {
        Err(error) if !error.lacks_credentials() => Err(Error::invalid(error)),
        _ => Ok(()),
    }
}

/// The address of the bucket of `location`, with the parameters of `own` if that is in the same cloud.
fn address(own: Option<&str>, location: &str) -> Option<String> {
    let (scheme, rest) = split(location);
    let named = Url::parse(&format!("{scheme}://{rest}")).ok()?;
    let host = named.host_str()?;
    let (bucket, account) = match scheme {
        "s3" | "gs" => (host, None),
        "az" => (named.username(), host.split('.').next()),
        _ => return None,
    };
    let mut address = Url::parse(&format!("{scheme}://{bucket}")).ok()?;
    let own = own.and_then(|own| Url::parse(own).ok()).filter(|own| own.scheme() == scheme);
    for (name, value) in own.iter().flat_map(Url::query_pairs) {
        // The host of our own account would get the files of the other one.
        let moved = account.filter(|_| name == "endpoint").and_then(|it| of_account(&value, it));
        address.query_pairs_mut().append_pair(&name, moved.as_deref().unwrap_or(&value));
    }
    if let Some(account) = account {
        address.query_pairs_mut().append_pair("account", account);
    }
    Some(address.into())
}

/// The same endpoint for another account of Azure, unless it is a gateway or an emulator.
fn of_account(endpoint: &str, account: &str) -> Option<String> {
    let (scheme, rest) = endpoint.split_once("://").filter(|_| endpoint.contains(".blob.core."))?;
    Some(format!("{scheme}://{account}.{}", rest.split_once('.')?.1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_of_a_catalog_gets_our_parameters_and_brings_none() {
        let of = |location| address(Some("s3://own/p?region=here"), location);
        assert_eq!(of("s3a://b/w?endpoint=there").unwrap(), "s3://b?region=here");
        assert_eq!(of("gs://b/w").unwrap(), "gs://b");
        assert_eq!(of("abfss://c@me.dfs.example/w").unwrap(), "az://c?account=me");
        assert_eq!(of("hdfs://b/w"), None);
        let own = Some("az://own?endpoint=https://me.blob.core.invalid");
        let other = address(own, "abfss://c@you.dfs.example/w").unwrap();
        assert!(other.ends_with("you.blob.core.invalid&account=you"), "{other}");
    }
}
