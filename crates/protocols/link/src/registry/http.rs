//! Requests to a registry with Confluent's REST API, at a rate that it allows.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::header::RETRY_AFTER;
use reqwest::{Client, Response, StatusCode, Url, redirect};
use serde::de::DeserializeOwned;
use thetis_object::http::{ClientRuntime, client_builder, explain, read_body};
use thetis_types::jobs;

use crate::fault::Fault;
use crate::records::{Definition, Secrets};

const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(20);
/// Nothing notices that an idle connection was closed.
const IDLE_MAX: Duration = Duration::from_millis(500);
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// The pause before each request to a registry with a limit. Confluent Cloud allows 75 a second for all its clients together.
const PAUSE: Duration = Duration::from_millis(40);
/// Times that a request is sent while the registry responds 429, and the longest wait after each.
const ATTEMPTS_MAX: usize = 8;
const RETRY_SECONDS_MAX: u64 = 30;

/// All its functions block.
pub(super) struct Http {
    pub(super) url: Url,
    login: Option<(String, String)>,
    client: Client,
    runtime: ClientRuntime,
    /// Locked during a pause, so that all threads share the rate.
    has_limit: Mutex<bool>,
}

impl Http {
    pub(super) fn new(link: &Definition, secrets: &Secrets) -> Result<Http, Fault> {
        // No message repeats the URL, which may have a password.
        let url = Url::parse(&link.registry_url)
            .ok()
            .filter(|it| matches!(it.scheme(), "http" | "https"));
        let url =
            url.ok_or("registry_url is no URL; write it like https://registry.example:8081")?;
        if !url.username().is_empty() || url.password().is_some() || url.query().is_some() {
            return Err(
                "registry_url has a login or a query; give the login with --registry-login, or as registry_user and registry_password"
                    .into(),
            );
        }
        let runtime = ClientRuntime::without_threads()?;
        let http = client_builder().pool_idle_timeout(IDLE_MAX).timeout(RESPONSE_WAIT_MAX);
        let http = http.redirect(redirect::Policy::none()).no_proxy();
        let http = match &link.registry_tls_authorities[..] {
            "" if url.scheme() == "https" => http,
            // The system may have no authorities.
            "" => http.tls_certs_only([]),
            text => {
                let trust =
                    thetis_net::tls::client_of_texts(("registry_tls_authorities", text), None)?;
                http.tls_backend_preconfigured(Arc::unwrap_or_clone(trust))
            }
        };
        let user = Some(link.registry_user.clone()).filter(|it| !it.is_empty());
        Ok(Http {
            has_limit: Mutex::new(url.domain().is_some_and(|it| it.ends_with(".confluent.cloud"))),
            url,
            login: user.map(|user| (user, secrets.registry_password.clone())),
            client: http.build().map_err(explain)?,
            runtime,
        })
    }

    /// `None` if there is no such thing.
    pub(super) fn get<T: DeserializeOwned>(
        &self,
        path: &[&str],
        query: &str,
    ) -> Result<Option<T>, Fault> {
        let mut url = self.url.clone();
        url.path_segments_mut().expect("its scheme is HTTP").pop_if_empty().extend(path);
        url.set_query(Some(query).filter(|it| !it.is_empty()));
        let parse = |body: Vec<u8>| {
            serde_json::from_slice(&body).map_err(|_| "the response is not a registry's".to_owned())
        };
        let found = self.fetch(&url).and_then(|body| body.map(parse).transpose());
        Ok(found.map_err(|why| format!("could not read {url}: {why}"))?)
    }

    fn fetch(&self, url: &Url) -> Result<Option<Vec<u8>>, String> {
        for _ in 0..ATTEMPTS_MAX {
            if !jobs::advance() {
                return Err("the link has stopped".to_owned());
            }
            self.pace();
            let mut request = self.client.get(url.clone());
            if let Some((user, password)) = &self.login {
                request = request.basic_auth(user, Some(password));
            }
            let response =
                self.runtime.block_on(async { request.send().await }).map_err(explain)?;
            match response.status() {
                StatusCode::NOT_FOUND => return Ok(None),
                StatusCode::TOO_MANY_REQUESTS => self.back_off(&response),
                status if status.is_success() => {
                    return self.body(response).map(Some);
                }
                status => return Err(format!("the response is {status}")),
            }
        }
        Err(format!("the response is {}", StatusCode::TOO_MANY_REQUESTS))
    }

    fn body(&self, response: Response) -> Result<Vec<u8>, String> {
        let body =
            self.runtime.block_on(read_body(response, RESPONSE_BYTES_MAX)).map_err(explain)?;
        body.ok_or_else(|| format!("the response has more than {RESPONSE_BYTES_MAX} bytes"))
    }

    fn pace(&self) {
        let has_limit = self.has_limit.lock();
        if *has_limit {
            std::thread::sleep(PAUSE);
        }
    }

    fn back_off(&self, response: &Response) {
        let seconds =
            response.headers().get(RETRY_AFTER).and_then(|it| it.to_str().ok()?.parse().ok());
        let mut has_limit = self.has_limit.lock();
        *has_limit = true;
        std::thread::sleep(Duration::from_secs(seconds.unwrap_or(1).clamp(1, RETRY_SECONDS_MAX)));
    }
}
