//! From the URLs in a table's metadata to objects. A [`Folder`] reaches nothing outside the location of its table.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use reqwest::Url;
use thetis_object::local::LocalObjects;
use thetis_object::{ObjectError, ObjectKey, ObjectStore, Settings};
use thetis_types::clock::Clock;

use crate::Error;

/// Bytes of a metadata file, of a catalog's response, and of a manifest or manifest list without compression.
pub(crate) const METADATA_BYTES_MAX: u64 = 64 << 20;

/// How the names of the buckets of S3 Tables end. AWS reserves it.
const TABLE_BUCKET_SUFFIX: &str = "--table-s3";

/// Where the built-in catalog keeps tables.
pub struct Storage {
    root: Folder,
}

impl Storage {
    /// The bucket or directory at an address of [`thetis_object::open`].
    ///
    /// # Errors
    /// The address is wrong, or names a store that other programs cannot read.
    pub fn open(
        address: &str,
        settings: &Settings,
        clock: &Arc<dyn Clock>,
    ) -> Result<Storage, Error> {
        let url = Url::parse(address).ok();
        let file = url.as_ref().filter(|url| url.scheme() == "file" && url.query().is_none());
        let store = match file.and_then(|url| url.to_file_path().ok()) {
            Some(path) => open_directory(&path, clock)?,
            None => thetis_object::open(address, settings, clock).map_err(Error::invalid)?,
        };
        Storage::at_its_url(store)
    }

    /// A directory, which is made with the first file.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn directory(path: &Path, clock: &Arc<dyn Clock>) -> Result<Storage, Error> {
        Storage::at_its_url(open_directory(path, clock)?)
    }

    /// `store` alone, which readers know as `url`.
    #[must_use]
    pub fn over(store: Arc<dyn ObjectStore>, url: &str) -> Storage {
        Storage { root: Folder::whole(store, url) }
    }

    fn at_its_url(store: Arc<dyn ObjectStore>) -> Result<Storage, Error> {
        let url = store.url().ok_or_else(|| {
            let why = "other programs cannot read this store; keep tables in a bucket or directory";
            Error::invalid(why)
        })?;
        Ok(Storage::over(store, &url))
    }

    pub(crate) fn root(&self) -> &Folder {
        &self.root
    }

    /// The folder at a location within the root.
    pub(crate) fn within(&self, location: &str) -> Result<Folder, Error> {
        self.root.folder(location).ok_or_else(|| Error::Elsewhere {
            location: location.to_owned(),
            root: self.root.url.clone(),
        })
    }
}

pub(crate) fn open_directory(
    path: &Path,
    clock: &Arc<dyn Clock>,
) -> Result<Arc<dyn ObjectStore>, Error> {
    let store = LocalObjects::open(path, clock).map_err(|error| {
        Error::Unavailable(format!("cannot keep tables in {}: {error}", path.display()))
    })?;
    Ok(Arc::new(store.readable_by_others()))
}

/// The scheme of a URL and the rest, the same for the spellings that programs have, such as `/a`, `file:/a` and `file:///a`.
pub(crate) fn split(url: &str) -> (&str, &str) {
    let (scheme, rest) = match url.starts_with('/') {
        true => ("file", url),
        false => url.split_once(':').unwrap_or(("", url)),
    };
    let scheme = match scheme {
        "s3a" | "s3n" => "s3",
        "abfs" | "abfss" | "wasb" | "wasbs" => "az",
        other => other,
    };
    (scheme, rest.trim_matches('/'))
}

/// The scheme, the bucket and the key of a URL. An account of Azure has several hosts, so only its name counts.
pub(crate) fn parts(url: &str) -> (&str, &str, &str) {
    let (scheme, rest) = split(url);
    let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
    match scheme {
        "file" => (scheme, "", rest),
        "az" => (scheme, bucket.split('.').next().unwrap_or(bucket), key),
        _ => (scheme, bucket, key),
    }
}

/// The files beneath one URL. All paths are whole URLs.
#[derive(Clone)]
pub(crate) struct Folder {
    store: Arc<dyn ObjectStore>,
    /// Before each key: empty, or with a slash at its end.
    prefix: String,
    url: String,
}

impl Folder {
    pub(crate) fn whole(store: Arc<dyn ObjectStore>, url: &str) -> Folder {
        Folder { store, prefix: String::new(), url: url.trim_end_matches('/').to_owned() }
    }

    pub(crate) fn folder(&self, url: &str) -> Option<Folder> {
        let prefix = match parts(url) == parts(&self.url) {
            true => self.prefix.clone(),
            false => format!("{}/", self.key(url).ok()?),
        };
        Some(Folder { prefix, ..Folder::whole(self.store.clone(), url) })
    }

    pub(crate) fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.url)
    }

    /// The inverse of [`Folder::path`]; `None` for a path outside.
    pub(crate) fn name<'a>(&self, path: &'a str) -> Option<&'a str> {
        let (scheme, bucket, key) = parts(path);
        let (own_scheme, own_bucket, own) = parts(&self.url);
        let name = if own.is_empty() { key } else { key.strip_prefix(own)?.strip_prefix('/')? };
        let is_here = scheme == own_scheme && bucket == own_bucket;
        (is_here && ObjectKey::foreign(name).is_ok()).then_some(name)
    }

    fn key(&self, path: &str) -> Result<ObjectKey, Error> {
        let name = self.name(path).ok_or_else(|| {
            Error::Invalid(format!(
                "{path:?} is no plain name within {}; keep the files of a table in its location",
                self.url
            ))
        })?;
        ObjectKey::foreign(&format!("{}{name}", self.prefix)).map_err(Error::invalid)
    }

    /// The name must have a random part.
    pub(crate) fn create(&self, path: &str, parts: &[Bytes]) -> Result<(), Error> {
        Ok(thetis_object::create_unique(&*self.store, &self.key(path)?, parts)?)
    }

    pub(crate) fn overwrite(&self, path: &str, bytes: Bytes) -> Result<(), Error> {
        Ok(self.store.overwrite(&self.key(path)?, bytes)?)
    }

    pub(crate) fn read(&self, path: &str, range: Range<u64>) -> Result<Bytes, Error> {
        Ok(self.store.read(&self.key(path)?, range)?)
    }

    /// All of a file of metadata.
    pub(crate) fn read_whole(&self, path: &str) -> Result<Bytes, Error> {
        let key = self.key(path)?;
        let size = self.store.head(&key)?.ok_or(ObjectError::Missing { key })?.size;
        if size > METADATA_BYTES_MAX {
            let why = format!("it has {size} bytes, over the limit of {METADATA_BYTES_MAX}");
            return Err(Error::malformed(path, why));
        }
        self.read(path, 0..size)
    }

    /// Whether it is a directory that does not exist.
    pub(crate) fn is_missing_directory(&self) -> bool {
        let (scheme, _, path) = parts(&self.url);
        scheme == "file" && matches!(Path::new("/").join(path).try_exists(), Ok(false))
    }

    /// S3 Tables refuses to list or delete files. It deletes unreferenced files itself.
    pub(crate) fn is_swept_by_store(&self) -> bool {
        matches!(parts(&self.url), ("s3", bucket, _) if bucket.ends_with(TABLE_BUCKET_SUFFIX))
    }

    pub(crate) fn delete(&self, path: &str) -> Result<(), Error> {
        if self.is_swept_by_store() {
            return Ok(());
        }
        Ok(self.store.delete(&self.key(path)?)?)
    }

    /// The names of the files in one of its directories.
    pub(crate) fn list(&self, directory: &str) -> Result<Vec<String>, Error> {
        let mut names = Vec::new();
        if self.is_swept_by_store() {
            return Ok(names);
        }
        for page in thetis_object::pages(&*self.store, &self.key(&self.path(directory))?) {
            for object in page? {
                names.extend(object.key.as_str().strip_prefix(&self.prefix).map(str::to_owned));
            }
        }
        Ok(names)
    }
}

#[cfg(test)]
mod tests {
    use thetis_object::memory::MemoryObjects;
    use thetis_types::clock::ManualClock;

    use super::*;

    #[test]
    fn a_folder_knows_each_spelling_of_its_files_and_nothing_outside() {
        let store = Arc::new(MemoryObjects::new(Arc::new(ManualClock::default())));
        let folder = Storage::over(store, "file:///my lake").within("file:/my lake/t/").unwrap();
        for path in ["/my lake/t/d=1/x", "file:/my lake/t/d=1/x", "file:///my lake/t/d=1/x"] {
            assert_eq!(folder.key(path).unwrap().as_str(), "t/d=1/x");
        }
        for path in ["/my lake/t2/x", "/my lake/t/../u/x", "s3://my lake/t/x", "/my lake/t", "x"] {
            assert!(folder.delete(path).is_err(), "{path}");
        }
    }

    #[test]
    fn a_table_in_azure_keeps_its_paths_when_new_ones_get_another_host() {
        let store = Arc::new(MemoryObjects::new(Arc::new(ManualClock::default())));
        let storage = Storage::over(store, "wasbs://c@me.blob.cloud.invalid/lake");
        let folder = storage.within("abfss://c@me.dfs.core.windows.net/lake/t").unwrap();
        assert_eq!(folder.path("x"), "abfss://c@me.dfs.core.windows.net/lake/t/x");
        assert_eq!(folder.key(&folder.path("x")).unwrap().as_str(), "t/x");
        assert!(storage.within("wasbs://c@other.blob.cloud.invalid/lake/t").is_err());
    }
}
