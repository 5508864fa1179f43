//! What the blocking HTTP clients of buckets, catalogs, registries and identity providers share: their runtime, the
//! cryptography for TLS, the limit on a response, and the wording of errors.

use std::io;
use std::ops::Deref;

use reqwest::{ClientBuilder, Response};
use tokio::runtime::{Builder, Runtime};

/// The runtime of a client. The node's own runtime may end during a request.
pub struct ClientRuntime(Option<Runtime>);

impl ClientRuntime {
    /// One that works only while a thread waits in `block_on`.
    ///
    /// # Errors
    /// The system is out of resources.
    pub fn without_threads() -> io::Result<ClientRuntime> {
        Ok(ClientRuntime(Some(Builder::new_current_thread().enable_all().build()?)))
    }

    /// One with `count` threads of this name.
    ///
    /// # Errors
    /// The system is out of resources.
    pub fn with_threads(name: &str, count: usize) -> io::Result<ClientRuntime> {
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(count).thread_name(name).enable_all();
        Ok(ClientRuntime(Some(builder.build()?)))
    }
}

impl Deref for ClientRuntime {
    type Target = Runtime;

    fn deref(&self) -> &Runtime {
        self.0.as_ref().expect("only dropping takes it")
    }
}

impl Drop for ClientRuntime {
    /// Does not wait: the lookup of a name may still hang, and waiting would panic on a thread of another runtime.
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Must precede the building of any client.
#[expect(
    deprecated,
    reason = "ring has no post-quantum algorithms, but aws-lc takes minutes to build"
)]
pub(crate) fn install_cryptography() {
    // Fails where a provider is installed already, which is as good.
    let _installed = rustls::crypto::ring::default_provider().install_default();
}

/// Begins a client that can use TLS and names itself as Thetis.
pub fn client_builder() -> ClientBuilder {
    install_cryptography();
    reqwest::Client::builder().user_agent("thetis")
}

/// The body of `response`; `None` if it has more than `bytes_max` bytes.
///
/// # Errors
/// It did not arrive completely.
pub async fn read_body(
    mut response: Response,
    bytes_max: usize,
) -> reqwest::Result<Option<Vec<u8>>> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        body.extend_from_slice(&chunk);
        if body.len() > bytes_max {
            return Ok(None);
        }
    }
    Ok(Some(body))
}

/// An error with its causes, and without its URL.
#[must_use]
pub fn explain(error: reqwest::Error) -> String {
    thetis_types::causes::explain(&error.without_url())
}
