//! The identity provider of the settings. Owns where its keys come from, and how its URLs are called.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use reqwest::{Client, StatusCode, Url, header, redirect};
use thetis_access::{Issuer, KeySet};
use thetis_object::http::{ClientRuntime, client_builder, explain, read_body};
use thetis_types::clock::Clock;
use thetis_types::jobs::{self, Job, Waker};

use crate::Error;
use crate::config::settings::Settings;
use crate::reload::Reloads;
use crate::supervisor::Tasks;

/// The time between two fetches that no token causes: so long a key is accepted after the provider has withdrawn it.
const FETCH_EVERY: Duration = Duration::from_secs(5 * 60);

/// The time for one fetch. Logins with a new key wait for it.
const FETCH_WAIT_MAX: Duration = Duration::from_secs(5);

/// Bytes of a response; more is certainly something else.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Redirects that one fetch follows.
const REDIRECTS_MAX: usize = 3;

/// `None` if the settings name no provider. Blocks, but never for the provider: a node starts while that is down.
pub(super) fn issuer(
    settings: &Settings,
    clock: Arc<dyn Clock>,
    reloads: &Reloads,
    tasks: &mut Tasks,
) -> Result<Option<Issuer>, Error> {
    let mapping = super::mapping::of(settings)?;
    let keys = match (&settings.access_token_keys_file.0, Endpoint::of(settings)?) {
        (None, None) => return Ok(None),
        (Some(path), _) => in_file(path, reloads)?,
        (None, Some(endpoint)) => at_url(endpoint, reloads, tasks)?,
    };
    let claim = mapping.user_claim.as_str();
    if mapping.has_other_roles
        && mapping.user_prefix.is_empty()
        && mapping.trusted.is_empty()
        && !["sub", "oid"].contains(&claim)
    {
        tracing::warn!(
            claim,
            "this claim could name the role of a Pulsar certificate or token, so users with rights of their own need a verified email, access.token_trusted_users or access.token_user_prefix"
        );
    }
    Ok(Some(Issuer {
        keys,
        issuer: settings.access_token_issuer.clone(),
        audience: settings.access_token_audience.clone(),
        mapping,
        clock,
    }))
}

/// Refuses what [`issuer`] would, and fetches nothing.
pub(super) fn check(settings: &Settings, reloads: &Reloads) -> Result<(), Error> {
    super::mapping::of(settings)?;
    Endpoint::of(settings)?;
    settings.access_token_keys_file.0.iter().try_for_each(|path| in_file(path, reloads).map(drop))
}

fn in_file(path: &Path, reloads: &Reloads) -> Result<Arc<KeySet>, Error> {
    if path.starts_with("https:") || path.starts_with("http:") {
        let message = format!("access.token_keys_file is a URL, {}", path.display());
        return Err(Error::settings(message).hint("set access.token_keys_url instead"));
    }
    let keys = Arc::new(KeySet::in_file(path));
    let read = move || refresh(&keys).map(|()| keys.clone());
    reloads.watch("access.token_keys_file", &[path], read, |_, _| Ok(()))
}

fn at_url(endpoint: Endpoint, reloads: &Reloads, tasks: &mut Tasks) -> Result<Arc<KeySet>, Error> {
    let url = endpoint.url.to_string();
    let keys = Arc::new(KeySet::at_url(&url, move || endpoint.fetch()));
    let fetched = keys.clone();
    let fetch =
        move || fetched.refresh().unwrap_or_else(|it| jobs::failed("access.token_keys_url", it));
    tasks.job(Job::every("token-keys", FETCH_EVERY).unawaited(), fetch).inspect(Waker::wake);
    reloads.watch("access.token_keys_url", &[], move || Ok(keys.clone()), |keys, _| refresh(keys))
}

fn refresh(keys: &KeySet) -> Result<(), Error> {
    keys.refresh().map_err(|error| Error::failed(error.to_string()))
}

/// A URL of the provider.
#[derive(Debug)]
pub(super) struct Endpoint {
    pub(super) url: Url,
    /// Who signs its certificate, unless the system's authorities do.
    pub(super) authorities: Option<PathBuf>,
}

impl Endpoint {
    fn of(settings: &Settings) -> Result<Option<Endpoint>, Error> {
        let authorities = settings.access_token_keys_ca_file.0.clone();
        let text = &settings.access_token_keys_url;
        let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        if authorities.is_some() && url.as_ref().is_none_or(|url| url.scheme() != "https") {
            let message =
                "access.token_keys_ca_file is set, and access.token_keys_url is no https:// URL";
            return Err(Error::settings(message));
        }
        if text.is_empty() {
            return Ok(None);
        }
        let Some(url) = url.filter(|url| url.username().is_empty() && url.password().is_none())
        else {
            let message = "access.token_keys_url is not an https:// or http:// URL without a login";
            return Err(
                Error::settings(message).hint("it is the jwks_uri of the identity provider")
            );
        };
        if settings.access_token_issuer.is_empty() || settings.access_token_audience.is_empty() {
            let message = "access.token_keys_url is set without access.token_issuer and access.token_audience";
            return Err(Error::settings(message)
                .hint("set both; otherwise any token of the provider would be accepted"));
        }
        let endpoint = Endpoint { url, authorities };
        if let Some(path) = &endpoint.authorities {
            let failed = |error| Error::failed(format!("access.token_keys_ca_file: {error}"));
            thetis_net::tls::client(path).map_err(failed)?;
        }
        if !endpoint.is_private() {
            tracing::warn!(
                "access.token_keys_url has no TLS: anyone who can change its response can log in as any user"
            );
        }
        if settings.access_token_keys_file.0.is_some() {
            let message = "access.token_keys_file and access.token_keys_url are both set";
            return Err(Error::settings(message).hint("leave one of them out"));
        }
        Ok(Some(endpoint))
    }

    /// Whether the network can neither read nor change a request.
    pub(super) fn is_private(&self) -> bool {
        self.url.scheme() == "https" || self.is_local()
    }

    fn is_local(&self) -> bool {
        let host = self.url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }

    /// Blocks.
    pub(super) fn fetch(&self) -> Result<Vec<u8>, String> {
        let (status, body) = self.call(None)?;
        if status.is_success() { Ok(body) } else { Err(format!("the response is {status}")) }
    }

    /// A GET, or a POST of a form. Blocks. It has a runtime of its own, because the node's may end meanwhile.
    pub(super) fn call(&self, form: Option<&str>) -> Result<(StatusCode, Vec<u8>), String> {
        let runtime = ClientRuntime::without_threads().map_err(|error| error.to_string())?;
        runtime.block_on(self.send(form))
    }

    async fn send(&self, form: Option<&str>) -> Result<(StatusCode, Vec<u8>), String> {
        let request = match form {
            None => self.client(redirect::Policy::limited(REDIRECTS_MAX))?.get(self.url.clone()),
            // A redirect would take the secret in it elsewhere.
            Some(form) => self
                .client(redirect::Policy::none())?
                .post(self.url.clone())
                .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
                .body(form.to_owned()),
        };
        let response = request.send().await.map_err(explain)?;
        let status = response.status();
        match read_body(response, RESPONSE_BYTES_MAX).await.map_err(explain)? {
            Some(body) => Ok((status, body)),
            None => Err(format!("the response has more than {RESPONSE_BYTES_MAX} bytes")),
        }
    }

    /// A new one for each fetch, which so reads the authorities again.
    fn client(&self, redirects: redirect::Policy) -> Result<Client, String> {
        let is_https = self.url.scheme() == "https";
        let client =
            client_builder().timeout(FETCH_WAIT_MAX).https_only(is_https).redirect(redirects);
        let client = if self.is_local() { client.no_proxy() } else { client };
        let client = match &self.authorities {
            Some(path) => {
                let trust = thetis_net::tls::client(path).map_err(|error| error.to_string())?;
                client.tls_backend_preconfigured(Arc::unwrap_or_clone(trust))
            }
            None if is_https => client,
            // The system may have no authorities.
            None => client.tls_certs_only([]),
        };
        client.build().map_err(explain)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use super::*;

    fn endpoint(url: &str) -> Result<Option<Endpoint>, Error> {
        let values = [
            ("access.token_keys_url", url),
            ("access.token_issuer", "i"),
            ("access.token_audience", "a"),
        ];
        Endpoint::of(&Settings::with(&values.map(|(key, text)| (key, text.to_owned()))).unwrap())
    }

    /// What a fetch gives from a server that sends this response.
    fn fetched(status: &'static str, body: String) -> Result<Vec<u8>, String> {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint =
            endpoint(&format!("http://{}/keys", server.local_addr().unwrap())).unwrap().unwrap();
        std::thread::spawn(move || {
            let (mut socket, _) = server.accept().unwrap();
            BufReader::new(&socket).lines().find(|line| line.as_ref().unwrap().is_empty());
            let _ =
                write!(socket, "HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        });
        // As a login does.
        tokio::task::block_in_place(|| endpoint.fetch())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn only_a_successful_response_of_a_bounded_size_is_taken() {
        assert_eq!(fetched("200 OK", "{}".to_owned()).unwrap(), b"{}");
        assert!(fetched("404 Not Found", "{}".to_owned()).unwrap_err().contains("404"));
        let error = fetched("200 OK", " ".repeat(RESPONSE_BYTES_MAX + 1)).unwrap_err();
        assert!(error.contains("more than"), "{error}");
    }

    #[test]
    fn other_urls_are_refused() {
        for url in ["localhost/keys", "file:///keys", "https://user:s3cret@localhost/keys"] {
            let error = endpoint(url).err().unwrap().to_string();
            assert!(error.contains("is not an https://") && !error.contains("s3cret"), "{error}");
        }
    }
}
