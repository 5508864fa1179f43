//! Buckets in which a catalog has placed tables. Owns what a catalog may decide: with its own credentials also the
//! endpoint and the region, with those of this process nothing.

use std::sync::Arc;

use crate::bucket::service::{self, Address, Variables, checked_endpoint, is_token};
use crate::bucket::{BucketObjects, start_threads};
use crate::http::ClientRuntime;
use crate::open::{locate, parse};
use crate::{ObjectStore, OpenError, Settings};

/// Bytes of a key or a token that a catalog hands out.
const CREDENTIAL_BYTES_MAX: usize = 16 << 10;

/// Credentials that a catalog has handed out. There is no `Debug`, so that no log gets them.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Vended {
    /// For S3, the id of the key.
    pub key_id: Option<String>,
    /// For S3 the secret key, for Google an access token, for Azure a shared access signature.
    pub secret: String,
    /// For S3, the token of a temporary key.
    pub session_token: Option<String>,
    /// For S3, the region of the bucket.
    pub region: Option<String>,
    /// Where the store listens. An endpoint in the address goes over it.
    pub endpoint: Option<String>,
}

impl Vended {
    /// Has `address` use these credentials, and returns the variables that still count.
    fn apply(&self, address: &mut Address) -> Result<Variables, String> {
        let mut texts = self.key_id.iter().chain(&self.session_token).chain([&self.secret]);
        if !texts.all(|text| is_token(text) && text.len() <= CREDENTIAL_BYTES_MAX) {
            return Err(format!(
                "a credential from the catalog is empty, has blanks, or has over \
                 {CREDENTIAL_BYTES_MAX} bytes; check the catalog"
            ));
        }
        address.vended = Some(self.clone());
        if let Some(region) = &self.region {
            // It becomes a part of the host's name.
            if !region.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)) {
                return Err("the region from the catalog is no name; check the catalog".to_owned());
            }
            address.settings.region = Some(region.clone());
        }
        match (&address.settings.endpoint, &self.endpoint) {
            (None, Some(endpoint)) => {
                let checked = checked_endpoint(endpoint);
                address.settings.endpoint =
                    Some(checked.map_err(|why| format!("{why}; check the catalog"))?);
                // Others may hold secrets that are sent along, such as a key for encryption.
                let mut variables = service::environment();
                variables.retain(|name, _| matches!(&**name, "AWS_REGION" | "AWS_DEFAULT_REGION"));
                Ok(variables)
            }
            _ => Ok(service::environment()),
        }
    }
}

/// Opens stores for the files of tables, whose names are never given twice. The stores share their threads, and touch no
/// object that they are not asked for.
pub struct TableBuckets {
    threads: Arc<ClientRuntime>,
}

impl TableBuckets {
    /// Starts the threads.
    ///
    /// # Errors
    /// They cannot be started.
    pub fn new() -> Result<TableBuckets, String> {
        Ok(TableBuckets { threads: start_threads()? })
    }

    /// The bucket at an address of [`open`](crate::open()), with `vended` or else with the credentials of this process. Sends nothing.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open(
        &self,
        address: &str,
        settings: &Settings,
        vended: Option<&Vended>,
    ) -> Result<Arc<dyn ObjectStore>, OpenError> {
        let (connect, mut address, prefix) = locate(&parse(address)?, settings)?;
        let variables = match vended {
            Some(vended) => vended.apply(&mut address).map_err(Into::into),
            None => Ok(service::environment()),
        };
        let bucket = variables.and_then(|variables| connect(&address, &variables));
        let bucket =
            bucket.map_err(|detail| OpenError::Bucket { bucket: address.bucket, detail })?;
        let threads = Arc::clone(&self.threads);
        Ok(Arc::new(BucketObjects::with_unique_names(bucket, prefix.as_ref(), settings, threads)))
    }
}
