//! From an address and the environment to a client of Google Cloud Storage. Owns where its credentials come from.
//!
//! `object_store` asks the instance's metadata service whenever it finds no other credentials, at two addresses. So it is
//! never left to choose, and that service has a provider of our own.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use object_store::client::{HttpClient, HttpConnector as _, HttpRequest, HttpRequestBody};
use object_store::gcp::{GcpCredential, GoogleCloudStorage, GoogleCloudStorageBuilder};
use object_store::list::PaginatedListStore;
use object_store::{ClientOptions, CredentialProvider, HeaderValue};
use serde_json::Value;
use tokio::time::Instant;

use super::renewal::{Renewal, Renewing};
use super::service::{
    Address, Bucket, Origin, Service, Variables, checked_endpoint, http_options, is_token,
    no_retries, variable,
};
use super::wire::Connector;
use crate::SetupError;

const TOKEN: &str = "GOOGLE_OAUTH_ACCESS_TOKEN";
const KEY_FILE: &str = "GOOGLE_APPLICATION_CREDENTIALS";
/// Where `gcloud auth application-default login` puts its file, under the home directory.
const LOGIN_FILE: &str = ".config/gcloud/application_default_credentials.json";

const METADATA_HOST: &str = "metadata.google.internal";
const TOKEN_PATH: &str = "computeMetadata/v1/instance/service-accounts/default/token";
/// How long before its end a token of the instance is replaced.
const RENEWED_BEFORE: Duration = Duration::from_secs(120);
/// The longest that one is used, whatever the service says.
const TOKEN_KEPT_MAX: Duration = Duration::from_secs(60 * 60);

/// The bucket at `address`.
pub(crate) fn bucket(address: &Address, variables: &Variables) -> Result<Bucket, SetupError> {
    let endpoint = address.settings.endpoint.as_deref().map(checked_endpoint).transpose()?;
    let mut builder = GoogleCloudStorageBuilder::new()
        .with_bucket_name(&address.bucket)
        .with_client_options(http_options(ClientOptions::new(), endpoint.as_deref()))
        .with_http_connector(address.connector())
        // A batch goes to another API, and hides the status of each deletion from our connector.
        .with_disable_bulk_delete(true)
        .with_retry(no_retries());
    if let Some(endpoint) = &endpoint {
        builder = builder.with_base_url(endpoint);
    }
    let (mut builder, credentials) = with_credentials(builder, address, variables)?;
    let unusable =
        |error| format!("the credentials from {} are unusable: {error}", credentials.name);
    let mut renewal: Option<Arc<dyn Renewal>> = None;
    if address.vended.is_none() {
        let renewing = Renewing::new(builder.clone().build().map_err(unusable)?.credentials());
        builder = builder.with_credentials(renewing.clone());
        renewal = Some(renewing);
    }
    Ok(Bucket {
        service: Box::new(builder.build().map_err(unusable)?),
        address: format!("gs://{}", address.bucket),
        url: format!("gs://{}", address.bucket),
        endpoint,
        credentials,
        renewal,
        condition: "x-goog-if-generation-match: 0",
    })
}

/// Has `builder` use the first source that is configured, and no other.
fn with_credentials(
    builder: GoogleCloudStorageBuilder,
    address: &Address,
    variables: &Variables,
) -> Result<(GoogleCloudStorageBuilder, Origin), SetupError> {
    if let Some(vended) = &address.vended {
        return Ok((builder.with_bearer_token(&vended.secret), Origin::catalog()));
    }
    if let Some(token) = &address.settings.secret_key {
        return Ok(with_token(builder, token, "the settings")?);
    }
    if address.asks_instance {
        let host = variable(variables, "GCE_METADATA_HOST").unwrap_or(METADATA_HOST);
        let provider = Arc::new(InstanceProvider::new(host)?);
        let name = "the metadata service of this instance".to_owned();
        return Ok((builder.with_credentials(provider), Origin { name, renews: true }));
    }
    if let Some(token) = variable(variables, TOKEN) {
        return Ok(with_token(builder, token, TOKEN)?);
    }
    let login = variable(variables, "HOME").map(|home| format!("{home}/{LOGIN_FILE}"));
    let login = login.filter(|login| Path::new(login).exists());
    match variable(variables, KEY_FILE).or(login.as_deref()) {
        Some(path) => Ok(with_file(builder, path)?),
        None => Err(SetupError::no_credentials(
            format!("{KEY_FILE} to the key file of a service account"),
            "service account",
        )),
    }
}

fn with_token(
    builder: GoogleCloudStorageBuilder,
    token: &str,
    from: &str,
) -> Result<(GoogleCloudStorageBuilder, Origin), String> {
    if !is_token(token) {
        return Err(format!(
            "the access token from {from} has blanks or other characters that no token has"
        ));
    }
    Ok((builder.with_bearer_token(token), Origin { name: from.to_owned(), renews: false }))
}

fn with_file(
    builder: GoogleCloudStorageBuilder,
    path: &str,
) -> Result<(GoogleCloudStorageBuilder, Origin), String> {
    let text = thetis_input::encoding::read(Path::new(path))
        .map_err(|error| format!("the credentials file {path} cannot be read: {error}"))?;
    let file: Value = serde_json::from_str(&text)
        .map_err(|error| format!("the credentials file {path} is not JSON: {error}"))?;
    let builder = match file["type"].as_str() {
        Some("service_account") => builder.with_service_account_key(text),
        Some("authorized_user") => builder.with_application_credentials(path),
        other => {
            return Err(format!(
                "the credentials file {path} has the type {:?}; use the key of a service account, or add \
                 `credentials=instance` to the address",
                other.unwrap_or_default()
            ));
        }
    };
    // The file is read once: a key that was revoked takes a restart.
    Ok((builder, Origin { name: format!("the file {path}"), renews: false }))
}

#[async_trait]
impl Service for GoogleCloudStorage {
    fn objects(&self) -> &dyn object_store::ObjectStore {
        self
    }

    fn pages(&self) -> &dyn PaginatedListStore {
        self
    }

    async fn authorize(&self) -> object_store::Result<()> {
        self.credentials().get_credential().await.map(drop)
    }
}

/// Tokens of the instance's service account.
struct InstanceProvider {
    client: HttpClient,
    request: HttpRequest,
    /// The last token, and until when it is used.
    last: tokio::sync::Mutex<Option<(Arc<GcpCredential>, Instant)>>,
}

impl InstanceProvider {
    fn new(host: &str) -> Result<InstanceProvider, String> {
        let url = format!("http://{host}/{TOKEN_PATH}");
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.uri_mut() = url
            .parse()
            .map_err(|_| format!("GCE_METADATA_HOST is {host:?}; use HOST or HOST:PORT"))?;
        request.headers_mut().insert("metadata-flavor", HeaderValue::from_static("Google"));
        let client = Connector::default().connect(&http_options(ClientOptions::new(), Some(&url)));
        let client = client.map_err(|error| error.to_string())?;
        Ok(InstanceProvider { client, request, last: tokio::sync::Mutex::default() })
    }

    /// A token, and how long it is valid.
    async fn ask(&self) -> Result<(String, Duration), Box<dyn std::error::Error + Send + Sync>> {
        let response = self.client.execute(self.request.clone()).await?;
        let body: Value = serde_json::from_slice(&response.into_body().bytes().await?)?;
        let token = body["access_token"].as_str().filter(|token| is_token(token));
        let (token, seconds) =
            token.zip(body["expires_in"].as_u64()).ok_or("its response has no token")?;
        Ok((token.to_owned(), Duration::from_secs(seconds)))
    }
}

impl std::fmt::Debug for InstanceProvider {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("InstanceProvider").field("url", self.request.uri()).finish_non_exhaustive()
    }
}

#[async_trait]
impl CredentialProvider for InstanceProvider {
    type Credential = GcpCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<GcpCredential>> {
        // Held while the service is asked, so that one request serves all that wait.
        let mut last = self.last.lock().await;
        if let Some((token, until)) = &*last
            && Instant::now() < *until
        {
            return Ok(Arc::clone(token));
        }
        let failed = |source| object_store::Error::Generic { store: "GCS", source };
        let (bearer, valid) = self.ask().await.map_err(failed)?;
        let kept = valid.saturating_sub(RENEWED_BEFORE).max(valid / 2).min(TOKEN_KEPT_MAX);
        let token = Arc::new(GcpCredential { bearer });
        *last = Some((Arc::clone(&token), Instant::now() + kept));
        Ok(token)
    }
}
