//! Object stores: opening one by its address, and the types that a program needs to configure or implement one.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use thetis_object::local::LocalObjects;
#[cfg(any(feature = "s3", feature = "gcs", feature = "azure"))]
use thetis_object::open as open_address;
pub use thetis_object::{
    Cause as ObjectCause, KeyError as ObjectKeyError, ObjectError, ObjectInfo, ObjectKey,
    ObjectStore, OpenError as OpenObjectsError, Page as ObjectPage, Place as ObjectPlace,
    Settings as BucketSettings, SetupError,
};
pub use thetis_stream::Lag;
use thetis_types::clock::Clock;
pub use thetis_wal::object::{DiskCache, Options as ObjectOptions};

use crate::{Materializing, Objects, SystemClock};

impl Objects {
    /// The object store at `address`, with the default options: `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX`,
    /// `az://CONTAINER/PREFIX`, or a directory, as a path or `file:///PATH`. Credentials come from the environment, as for
    /// the server.
    ///
    /// ```
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (dir, bucket) = (tempfile::tempdir()?, tempfile::tempdir()?);
    /// # let address = bucket.path().to_str().ok_or("not UTF-8")?;
    /// let mut options = thetis::Options::default();
    /// options.objects = Some(thetis::Objects::open(address)?);
    /// options.topic_defaults.insert("thetis.profile".into(), "OBJECT_WAL_SYNC_OBJECT".into());
    /// let (thetis, _) = thetis::Thetis::open_with(&dir, options)?;
    /// thetis.stream("orders")?.append("stored in an object")?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The address is malformed, its feature is off, credentials are missing, or the directory cannot be used. A path with a
    /// colon counts as an address.
    pub fn open(address: &str) -> Result<Objects, OpenObjectsError> {
        Objects::open_with(address, &BucketSettings::default())
    }

    /// [`Objects::open`] with an endpoint, a region or credentials for a bucket.
    ///
    /// # Errors
    /// As there.
    pub fn open_with(
        address: &str,
        settings: &BucketSettings,
    ) -> Result<Objects, OpenObjectsError> {
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
        if address.contains(':') || address.is_empty() {
            return open_address(address, settings, &clock).map(Objects::new);
        }
        // Absolute, so that a change of the working directory has no effect.
        let store =
            std::path::absolute(Path::new(address)).and_then(|it| LocalObjects::open(&it, &clock));
        let store = store
            .map_err(|source| OpenObjectsError::Directory { directory: address.into(), source })?;
        Ok(Objects::new(Arc::new(store)))
    }

    /// `store` with the default options.
    #[must_use]
    pub fn new(store: Arc<dyn ObjectStore>) -> Objects {
        Objects {
            store,
            options: ObjectOptions::default(),
            materializing: Materializing::default(),
        }
    }
}

/// Without a cloud there is no parser of addresses. The error shows only the scheme, since the rest may hold a secret.
#[cfg(not(any(feature = "s3", feature = "gcs", feature = "azure")))]
fn open_address(
    address: &str,
    _: &BucketSettings,
    _: &Arc<dyn Clock>,
) -> Result<Arc<dyn ObjectStore>, OpenObjectsError> {
    Err(OpenObjectsError::Address {
        address: address.split_inclusive(':').next().unwrap_or_default().to_owned(),
        what: "this program takes only the path of a directory; turn on the feature `s3`, `gcs` or `azure`"
            .to_owned(),
    })
}

impl fmt::Debug for Objects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Objects")
            .field("store", &self.store.place())
            .field("options", &self.options)
            .field("materializing", &self.materializing)
            .finish()
    }
}
