//! From an address and the environment to a client of Azure Blob Storage. Owns where its account, endpoint and
//! credentials come from.
//!
//! `object_store` asks the instance's metadata service whenever it finds no other credentials. So it is always told which
//! kind to use.

use std::sync::Arc;

use async_trait::async_trait;
use object_store::ClientOptions;
use object_store::azure::{AzureAuthorizer, AzureConfigKey, MicrosoftAzure, MicrosoftAzureBuilder};
use object_store::client::{HttpClient, HttpConnector as _, HttpRequest, HttpRequestBody};
use object_store::list::PaginatedListStore;
use object_store::path::Path;

use super::renewal::{Renewal, Renewing};
use super::service::{
    Address, Bucket, Origin, Service, Variables, checked_endpoint, http_options, no_retries,
    variable,
};
use crate::SetupError;

const CONNECTION_STRING: &str = "AZURE_STORAGE_CONNECTION_STRING";
const ACCOUNT: &str = "AZURE_STORAGE_ACCOUNT";
const KEY: &str = "AZURE_STORAGE_KEY";
const SAS_TOKEN: &str = "AZURE_STORAGE_SAS_TOKEN";
const CLIENT_ID: &str = "AZURE_CLIENT_ID";
const TOKEN_FILE: &str = "AZURE_FEDERATED_TOKEN_FILE";
const CLIENT_SECRET: &str = "AZURE_CLIENT_SECRET";

/// What ends the host names of Azure's public cloud.
const PUBLIC_SUFFIX: &str = "core.windows.net";

/// The container at `address`. The account is the access key of its settings.
pub(crate) fn bucket(address: &Address, variables: &Variables) -> Result<Bucket, SetupError> {
    let container = &address.bucket;
    if !is_name(&container.replace('-', "0"), 63) {
        return Err("the name of a container has 3 to 63 small letters, digits and dashes"
            .to_owned()
            .into());
    }
    let (account, endpoint) = account_and_endpoint(address, variables)?;
    let options = http_options(ClientOptions::new(), Some(&endpoint));
    let builder = MicrosoftAzureBuilder::new()
        .with_account(&account)
        .with_container_name(container)
        .with_endpoint(endpoint.clone())
        .with_client_options(options.clone())
        .with_http_connector(address.connector())
        .with_retry(no_retries());
    let (mut builder, credentials) = with_credentials(builder, address, variables)?;
    let unusable =
        |error| format!("the credentials from {} are unusable: {error}", credentials.name);
    let mut renewal: Option<Arc<dyn Renewal>> = None;
    if credentials.renews && address.vended.is_none() {
        let renewing = Renewing::new(builder.clone().build().map_err(unusable)?.credentials());
        builder = builder.with_credentials(renewing.clone());
        renewal = Some(renewing);
    }
    let host = blob_host(&account, &endpoint, variables);
    let url = match address.names_blob_host {
        true => format!("wasbs://{container}@{host}"),
        false => format!("abfss://{container}@{}", host.replacen(".blob.", ".dfs.", 1)),
    };
    let service = Container {
        azure: builder.build().map_err(unusable)?,
        client: address.connector().connect(&options).map_err(|error| error.to_string())?,
        url: format!("{endpoint}/{container}"),
        account,
    };
    Ok(Bucket {
        service: Box::new(service),
        address: format!("az://{container}"),
        url,
        endpoint: Some(endpoint),
        credentials,
        renewal,
        condition: "If-None-Match: *",
    })
}

/// The host by which other programs reach the blobs of `account`. The endpoint tells the cloud, unless it is an emulator
/// or a gateway.
fn blob_host(account: &str, endpoint: &str, variables: &Variables) -> String {
    let url = reqwest::Url::parse(endpoint).ok();
    let host = url.as_ref().and_then(reqwest::Url::host_str).unwrap_or_default();
    match host.strip_prefix(account) {
        Some(rest) if rest.starts_with('.') && rest.contains(".blob.") => {
            host.replacen(".privatelink.", ".", 1)
        }
        _ => usual_host(account, variables),
    }
}

fn usual_host(account: &str, variables: &Variables) -> String {
    format!("{account}.blob.{}", field(variables, "EndpointSuffix").unwrap_or(PUBLIC_SUFFIX))
}

/// Whether `text` has three to `bytes_max` small letters and digits.
fn is_name(text: &str, bytes_max: usize) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    (3..=bytes_max).contains(&text.len()) && text.bytes().all(is_plain)
}

/// A field of the connection string, which reads `Name=value;Name=value`.
fn field<'a>(variables: &'a Variables, name: &str) -> Option<&'a str> {
    let fields = variable(variables, CONNECTION_STRING)?.split(';');
    let mut fields = fields.filter_map(|field| field.split_once('='));
    fields.find(|(its, _)| its.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
}

fn account_and_endpoint(
    address: &Address,
    variables: &Variables,
) -> Result<(String, String), String> {
    let settings = &address.settings;
    let theirs = field(variables, "AccountName");
    let account = (settings.access_key.as_deref())
        .or_else(|| variable(variables, ACCOUNT))
        .or_else(|| variable(variables, "AZURE_STORAGE_ACCOUNT_NAME"))
        .or(theirs)
        .ok_or_else(|| {
            format!(
                "no storage account is named; add `account=NAME` to the address, or set {ACCOUNT}"
            )
        })?;
    // Not shown: a key in the wrong variable would be.
    if !is_name(account, 24) {
        return Err("the name of a storage account has 3 to 24 small letters and digits".to_owned());
    }
    // The endpoint of another account would get this one's records.
    let is_same = theirs.is_none_or(|theirs| theirs == account);
    let named = field(variables, "BlobEndpoint").filter(|_| is_same);
    let usual = format!("https://{}", usual_host(account, variables));
    let endpoint = settings.endpoint.as_deref().or(named).unwrap_or(&usual);
    Ok((account.to_owned(), checked_endpoint(endpoint)?))
}

/// Has `builder` use the first source that is configured, and no other.
fn with_credentials(
    mut builder: MicrosoftAzureBuilder,
    address: &Address,
    variables: &Variables,
) -> Result<(MicrosoftAzureBuilder, Origin), SetupError> {
    let named = |name: &'static str| Some((variable(variables, name)?, name));
    let in_string = |name: &str| Some((field(variables, name)?, CONNECTION_STRING));
    let fixed = |name: &str| Origin { name: name.to_owned(), renews: false };
    if let Some(vended) = &address.vended {
        let builder = builder.with_config(AzureConfigKey::SasKey, &vended.secret);
        return Ok((builder.with_credential_type("sas_token"), Origin::catalog()));
    }
    if let Some(key) = &address.settings.secret_key {
        let builder = builder.with_credential_type("access_key").with_access_key(key);
        return Ok((builder, fixed("the settings")));
    }
    if address.asks_instance {
        if let Some(id) = variable(variables, CLIENT_ID) {
            builder = builder.with_client_id(id);
        }
        if let Some(endpoint) = variable(variables, "IDENTITY_ENDPOINT") {
            builder = builder.with_msi_endpoint(endpoint);
        }
        let name = "the managed identity of this instance".to_owned();
        return Ok((
            builder.with_credential_type("managed_identity"),
            Origin { name, renews: true },
        ));
    }
    let key = named(KEY).or_else(|| named("AZURE_STORAGE_ACCOUNT_KEY"));
    if let Some((key, from)) = key.or_else(|| in_string("AccountKey")) {
        return Ok((builder.with_credential_type("access_key").with_access_key(key), fixed(from)));
    }
    if let Some((token, from)) = named(SAS_TOKEN).or_else(|| in_string("SharedAccessSignature")) {
        let builder = builder.with_config(AzureConfigKey::SasKey, token);
        return Ok((builder.with_credential_type("sas_token"), fixed(from)));
    }
    if let Some((file, from)) = named(TOKEN_FILE) {
        let builder = builder.with_federated_token_file(file);
        return with_application(
            builder.with_credential_type("workload_identity"),
            from,
            variables,
        );
    }
    if let Some((secret, from)) = named(CLIENT_SECRET) {
        let builder = builder.with_client_secret(secret);
        return with_application(builder.with_credential_type("client_secret"), from, variables);
    }
    Err(SetupError::no_credentials(
        format!("{KEY}, {SAS_TOKEN} or {CONNECTION_STRING}"),
        "managed identity",
    ))
}

/// Names the application that gets tokens from Entra ID with the proof in the variable `from`.
fn with_application(
    mut builder: MicrosoftAzureBuilder,
    from: &str,
    variables: &Variables,
) -> Result<(MicrosoftAzureBuilder, Origin), SetupError> {
    let needed = |name: &str| {
        variable(variables, name).ok_or_else(|| format!("{from} is set, but not {name}"))
    };
    builder = builder.with_client_id(needed(CLIENT_ID)?).with_tenant_id(needed("AZURE_TENANT_ID")?);
    if let Some(host) = variable(variables, "AZURE_AUTHORITY_HOST") {
        builder = builder.with_authority_host(host.trim_end_matches('/'));
    }
    Ok((builder, Origin { name: format!("Entra ID ({from})"), renews: true }))
}

struct Container {
    azure: MicrosoftAzure,
    /// For deletions.
    client: HttpClient,
    url: String,
    account: String,
}

#[async_trait]
impl Service for Container {
    fn objects(&self) -> &dyn object_store::ObjectStore {
        &self.azure
    }

    fn pages(&self) -> &dyn PaginatedListStore {
        &self.azure
    }

    async fn authorize(&self) -> object_store::Result<()> {
        self.azure.credentials().get_credential().await.map(drop)
    }

    /// `object_store` deletes even one blob by a batch, which succeeds whatever its parts do. A plain request has a
    /// status that tells a missing blob from a missing container or right.
    async fn delete(&self, path: &Path) -> object_store::Result<()> {
        let failed = |source| object_store::Error::Generic { store: "Azure", source };
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.method_mut() = reqwest::Method::DELETE;
        // Keys have no character that must be escaped.
        let url = format!("{}/{path}", self.url);
        *request.uri_mut() = url.parse().map_err(|_| failed(format!("{url} is no URL").into()))?;
        let credential = self.azure.credentials().get_credential().await?;
        AzureAuthorizer::new(&credential, &self.account).try_authorize(&mut request)?;
        self.client.execute(request).await.map(drop).map_err(|error| failed(Box::new(error)))
    }
}
