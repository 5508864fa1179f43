//! Lets a link's threads wait for HTTP requests. The node's own runtime may end during one.

use tokio::runtime::{Builder, Runtime};

/// A runtime that works only while a thread waits for it.
pub(crate) struct Blocking(Option<Runtime>);

impl Blocking {
    pub(crate) fn new() -> std::io::Result<Blocking> {
        // Fails where a provider is installed already, which is as good.
        let _installed = rustls::crypto::ring::default_provider().install_default();
        Ok(Blocking(Some(Builder::new_current_thread().enable_all().build()?)))
    }

    pub(crate) fn wait<T>(&self, future: impl Future<Output = T>) -> T {
        self.0.as_ref().expect("taken only when it is dropped").block_on(future)
    }
}

impl Drop for Blocking {
    fn drop(&mut self) {
        // The lookup of a name may still hang.
        self.0.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

/// An error with its causes, and without its URL.
pub(crate) fn causes(error: reqwest::Error) -> String {
    let error = error.without_url();
    let causes = std::iter::successors(std::error::Error::source(&error), |it| (*it).source());
    causes.fold(error.to_string(), |words, cause| format!("{words}: {cause}"))
}
