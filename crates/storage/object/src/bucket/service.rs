//! What the engine needs of a cloud, and the options of HTTP that all clouds share. Each cloud's module makes a
//! [`Bucket`] from an [`Address`]; none sends anything while it does.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use object_store::list::PaginatedListStore;
use object_store::multipart::MultipartStore;
use object_store::path::Path;
use object_store::{ClientOptions, ObjectStoreExt as _, RetryConfig};
use thetis_types::map_of;

use super::renewal::Renewal;
use super::wire::Connector;
use crate::{Settings, Vended};

/// How long a connection may take to come about.
const CONNECT_WAIT: Duration = Duration::from_secs(5);
/// How long a connection is kept without a request. S3 ends idle ones after some 20 seconds, and a
/// request that meets the end has an unknown outcome.
const IDLE_WAIT: Duration = Duration::from_secs(10);

/// Variables of the environment.
pub(crate) type Variables = BTreeMap<String, String>;

/// What the address of a bucket and the settings say together.
#[derive(Clone, Default)]
pub(crate) struct Address {
    pub(crate) bucket: String,
    pub(crate) settings: Settings,
    /// Whether it asks for the credentials of this cloud instance. Nothing else makes a metadata service be asked at
    /// its usual address.
    pub(crate) asks_instance: bool,
    /// Whether other programs are given Azure's host for blobs, and not that for Data Lake Storage.
    pub(crate) names_blob_host: bool,
    /// Credentials that go over all others.
    pub(crate) vended: Option<Vended>,
}

impl Address {
    pub(super) fn connector(&self) -> Connector {
        Connector { is_discreet: self.vended.is_some() }
    }
}

/// A bucket, and the way to it.
pub(crate) struct Bucket {
    pub(super) service: Box<dyn Service>,
    /// The bucket as an address, without a prefix.
    pub(super) address: String,
    /// The bucket as other programs name it.
    pub(super) url: String,
    /// Where requests go, if the address does not tell.
    pub(super) endpoint: Option<String>,
    pub(super) credentials: Origin,
    /// If a service gives the credentials.
    pub(super) renewal: Option<Arc<dyn Renewal>>,
    /// The header that makes a creation conditional, for messages.
    pub(super) condition: &'static str,
}

/// Where credentials come from.
pub(super) struct Origin {
    /// For messages: "the credentials from ...".
    pub(super) name: String,
    /// Whether a node that runs gets new ones before the old ones end.
    pub(super) renews: bool,
}

impl Origin {
    pub(super) fn catalog() -> Origin {
        Origin { name: "the catalog".to_owned(), renews: true }
    }
}

/// A client of `object_store` for one bucket.
#[async_trait]
pub(super) trait Service: Send + Sync {
    fn objects(&self) -> &dyn object_store::ObjectStore;

    fn pages(&self) -> &dyn PaginatedListStore;

    /// Uploads in parts, if their completion can be made conditional.
    fn parts(&self) -> Option<&dyn MultipartStore> {
        None
    }

    /// Gets credentials for the next request, unless there are valid ones.
    async fn authorize(&self) -> object_store::Result<()>;

    async fn delete(&self, path: &Path) -> object_store::Result<()> {
        self.objects().delete(path).await
    }
}

/// The variables of this process.
pub(crate) fn environment() -> Variables {
    let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        Some((name.into_string().ok()?, value.into_string().ok()?))
    };
    map_of(std::env::vars_os().filter_map(text))
}

/// `options` with our waits, for requests to `endpoint`. Who names an endpoint without TLS wants it so.
pub(super) fn http_options(mut options: ClientOptions, endpoint: Option<&str>) -> ClientOptions {
    crate::http::install_cryptography();
    if endpoint.is_some_and(|endpoint| endpoint.starts_with("http:")) {
        options = options.with_allow_http(true);
    }
    options
        .with_connect_timeout(CONNECT_WAIT)
        .with_pool_idle_timeout(IDLE_WAIT)
        .with_timeout_disabled()
}

/// Only `client` tries again.
pub(super) fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, ..RetryConfig::default() }
}

/// The value of a variable without the blanks around it, unless it is empty.
#[cfg(any(feature = "gcs", feature = "azure"))]
pub(super) fn variable<'a>(variables: &'a Variables, name: &str) -> Option<&'a str> {
    variables.get(name).map(|value| value.trim()).filter(|value| !value.is_empty())
}

/// Whether `text` can stand in a header as a token. `object_store` panics on some that cannot.
pub(crate) fn is_token(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// An endpoint without a slash at its end. It is shown in messages, so it must hold no secret.
pub(crate) fn checked_endpoint(endpoint: &str) -> Result<String, String> {
    let is_plain = |url: &reqwest::Url| {
        let has_more = url.query().is_some() || url.fragment().is_some();
        let has_user = !url.username().is_empty() || url.password().is_some();
        matches!(url.scheme(), "http" | "https") && !has_more && !has_user
    };
    let url = reqwest::Url::parse(endpoint).ok().filter(is_plain);
    url.map(|url| url.as_str().trim_end_matches('/').to_owned()).ok_or_else(|| {
        "the endpoint must be `https://HOST[:PORT][/PATH]`, or the same with `http`, without a user \
         or parameters"
            .to_owned()
    })
}
