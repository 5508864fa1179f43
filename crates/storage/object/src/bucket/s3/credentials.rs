//! Where the credentials of S3 come from: keys, a file, or a service that gives them for a while. Owns the
//! choice, which asks nobody, and the file's provider; the requests to services are `object_store`'s.
//!
//! The instance-metadata address of a cloud answers every program on the machine. It is asked only where
//! the configuration says so: a machine that is no cloud instance would wait for it, and somebody else may
//! answer there.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential};
use object_store::{CredentialProvider, StaticCredentialProvider};
use thetis_types::sync::Mutex;

use crate::bucket::service::Variables;
use crate::{Settings, SetupError, Vended};

const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";

/// Where credentials come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// Keys that stay as they are until a restart.
    Keys(Keys),
    /// A profile in a shared credentials file, which is read again for each request.
    File { path: PathBuf, profile: String },
    /// A token file and a role, for which the token service gives keys.
    WebIdentity,
    /// The service beside a container that gives keys for its role.
    Container,
    /// The metadata service of an instance, at this address or the usual one.
    Instance { endpoint: Option<String> },
    /// None: requests are not signed.
    Anonymous,
}

/// What signs requests.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Keys {
    id: String,
    secret: String,
    token: Option<String>,
}

impl std::fmt::Debug for Keys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Keys").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Keys {
    fn credential(&self) -> AwsCredential {
        AwsCredential {
            key_id: self.id.clone(),
            secret_key: self.secret.clone(),
            token: self.token.clone(),
        }
    }
}

/// Whether `key` configures credentials: only those of the chosen source reach the client.
pub(super) fn is_about(key: AmazonS3ConfigKey) -> bool {
    use AmazonS3ConfigKey as Key;
    matches!(
        key,
        Key::AccessKeyId
            | Key::SecretAccessKey
            | Key::Token
            | Key::WebIdentityTokenFile
            | Key::RoleArn
            | Key::ContainerCredentialsRelativeUri
            | Key::ContainerCredentialsFullUri
            | Key::ContainerAuthorizationTokenFile
            | Key::MetadataEndpoint
            | Key::SkipSignature
    )
}

impl Source {
    pub(super) fn vended(vended: &Vended) -> Source {
        let Vended { key_id, secret, session_token, .. } = vended.clone();
        Source::Keys(Keys { id: key_id.unwrap_or_default(), secret, token: session_token })
    }

    /// Chooses by what is configured: `asks_instance` says that the address of the store asks for the role
    /// of the instance. Sends nothing.
    pub(super) fn choose(
        settings: &Settings,
        asks_instance: bool,
        variables: &Variables,
    ) -> Result<Source, SetupError> {
        let variable = |name: &str| variables.get(name).filter(|value| !value.is_empty());
        if let (Some(id), Some(secret)) = (&settings.access_key, &settings.secret_key) {
            // A token of the environment belongs to the keys there.
            return Ok(Source::Keys(Keys { id: id.clone(), secret: secret.clone(), token: None }));
        }
        let endpoint = ["AWS_EC2_METADATA_SERVICE_ENDPOINT", "AWS_METADATA_ENDPOINT"];
        let endpoint = endpoint.into_iter().find_map(variable).cloned();
        if asks_instance {
            return Ok(Source::Instance { endpoint });
        }
        if variable("AWS_SKIP_SIGNATURE").is_some_and(|value| value.eq_ignore_ascii_case("true")) {
            return Ok(Source::Anonymous);
        }
        let id = settings.access_key.as_ref().or_else(|| variable(KEY_ID));
        let secret = settings.secret_key.as_ref().or_else(|| variable(SECRET_KEY));
        match (id, secret) {
            (Some(id), Some(secret)) => {
                let token = variable("AWS_SESSION_TOKEN").or_else(|| variable("AWS_TOKEN"));
                let (id, secret, token) = (id.clone(), secret.clone(), token.cloned());
                return Ok(Source::Keys(Keys { id, secret, token }));
            }
            (Some(_), None) => return Err(format!("{KEY_ID} is set, but not {SECRET_KEY}").into()),
            (None, Some(_)) => return Err(format!("{SECRET_KEY} is set, but not {KEY_ID}").into()),
            (None, None) => {}
        }
        let has_both = |first: &str, second: &str| match (variable(first), variable(second)) {
            (Some(_), None) => Err(format!("{first} is set, but not {second}")),
            (first, _) => Ok(first.is_some()),
        };
        if has_both("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN")? {
            return Ok(Source::WebIdentity);
        }
        if let Some(file) = file(&variable)? {
            return Ok(file);
        }
        if variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI").is_some() {
            return Ok(Source::Container);
        }
        if has_both("AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")?
        {
            return Ok(Source::Container);
        }
        match endpoint {
            Some(endpoint) => Ok(Source::Instance { endpoint: Some(endpoint) }),
            None => Err(SetupError::no_credentials(
                format!("{KEY_ID} and {SECRET_KEY}, or AWS_PROFILE"),
                "role",
            )),
        }
    }

    /// Has `builder` use this source and no other.
    pub(super) fn set(
        &self,
        mut builder: AmazonS3Builder,
        variables: &Variables,
    ) -> AmazonS3Builder {
        use AmazonS3ConfigKey as Key;
        let keys: &[Key] = match self {
            Source::Keys(keys) => {
                let provider = StaticCredentialProvider::new(keys.credential());
                return builder.with_credentials(Arc::new(provider));
            }
            Source::File { path, profile } => {
                let last = Mutex::new(None);
                let provider = FileProvider { path: path.clone(), profile: profile.clone(), last };
                return builder.with_credentials(Arc::new(provider));
            }
            Source::Anonymous => {
                let nobody = Keys { id: String::new(), secret: String::new(), token: None };
                let provider = StaticCredentialProvider::new(nobody.credential());
                return builder.with_credentials(Arc::new(provider)).with_skip_signature(true);
            }
            Source::Instance { endpoint: None } => return builder,
            Source::Instance { endpoint: Some(endpoint) } => {
                return builder.with_metadata_endpoint(endpoint.trim_end_matches('/'));
            }
            Source::WebIdentity => &[Key::WebIdentityTokenFile, Key::RoleArn],
            Source::Container => &[
                Key::ContainerCredentialsRelativeUri,
                Key::ContainerCredentialsFullUri,
                Key::ContainerAuthorizationTokenFile,
            ],
        };
        for key in keys {
            if let Some(value) = variables.get(&key.as_ref().to_ascii_uppercase()) {
                builder = builder.with_config(*key, value);
            }
        }
        builder
    }

    /// Whether a node that runs gets new credentials from here before the old ones end.
    pub(super) fn renews(&self) -> bool {
        !matches!(self, Source::Keys(_))
    }
}

impl std::fmt::Display for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Source::Keys(_) => f.write_str("the environment or the settings"),
            Source::File { path, profile } => {
                write!(f, "the profile {profile:?} of {}", path.display())
            }
            Source::WebIdentity => f.write_str("the token service (AWS_WEB_IDENTITY_TOKEN_FILE)"),
            Source::Container => f.write_str("the service of this container's role"),
            Source::Instance { .. } => f.write_str("the metadata service of this instance"),
            Source::Anonymous => f.write_str("nowhere, as AWS_SKIP_SIGNATURE asks"),
        }
    }
}

/// The shared credentials file, if its profile has keys, or must have them because it was named.
fn file<'a>(variable: &impl Fn(&str) -> Option<&'a String>) -> Result<Option<Source>, String> {
    let named_path = variable("AWS_SHARED_CREDENTIALS_FILE").map(PathBuf::from);
    let in_home = || Some(Path::new(variable("HOME")?).join(".aws/credentials"));
    let named_profile = variable("AWS_PROFILE");
    let is_named = named_path.is_some() || named_profile.is_some();
    let profile = named_profile.map_or("default", String::as_str).to_owned();
    let Some(path) = named_path.or_else(in_home) else { return Ok(None) };
    match read(&path, &profile) {
        Ok(_) => Ok(Some(Source::File { path, profile })),
        Err(why) if is_named => Err(why),
        Err(_) => Ok(None),
    }
}

/// The keys of a profile.
fn read(path: &Path, profile: &str) -> Result<Keys, String> {
    let shown = path.display();
    let text = thetis_input::encoding::read(path)
        .map_err(|error| format!("the credentials file {shown} cannot be read: {error}"))?;
    let mut values = section(&text, profile)
        .ok_or_else(|| format!("the credentials file {shown} has no profile {profile:?}"))?;
    let mut value = |name: &str| {
        values.remove(name).ok_or_else(|| {
            format!(
                "the profile {profile:?} of {shown} has no {name}, and other ways are not supported"
            )
        })
    };
    let (id, secret) = (value("aws_access_key_id")?, value("aws_secret_access_key")?);
    Ok(Keys { id, secret, token: value("aws_session_token").ok() })
}

/// A value without a comment after it, and without the quotes that it had in a shell.
fn bare(value: &str) -> &str {
    let end = [" #", " ;", "\t#", "\t;"].iter().filter_map(|mark| value.trim().find(mark)).min();
    let value = end.map_or(value, |end| &value.trim()[..end]).trim();
    let unquoted = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
    unquoted('"').or_else(|| unquoted('\'')).unwrap_or(value)
}

/// The values under `[name]`, by their names in small letters.
fn section(text: &str, name: &str) -> Option<BTreeMap<String, String>> {
    let mut found: Option<BTreeMap<String, String>> = None;
    let mut is_inside = false;
    for line in text.lines().map(str::trim) {
        if let Some(header) = line.strip_prefix('[') {
            is_inside = header.split(']').next().is_some_and(|header| header.trim() == name);
            if is_inside {
                found.get_or_insert_default();
            }
        } else if let (true, Some((key, value)), false) =
            (is_inside, line.split_once('='), line.starts_with(['#', ';']))
        {
            found
                .get_or_insert_default()
                .insert(key.trim().to_ascii_lowercase(), bare(value).to_owned());
        }
    }
    found
}

/// Reads the file for each request, so that credentials are renewed by writing the file.
struct FileProvider {
    path: PathBuf,
    profile: String,
    /// What it said last, for the moment in which somebody writes it.
    last: Mutex<Option<Keys>>,
}

impl std::fmt::Debug for FileProvider {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FileProvider").field("path", &self.path).finish_non_exhaustive()
    }
}

#[async_trait]
impl CredentialProvider for FileProvider {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let read = read(&self.path, &self.profile);
        let mut last = self.last.lock();
        let keys = read.or_else(|why| last.take().ok_or(why));
        let failed = |why: String| object_store::Error::Generic { store: "S3", source: why.into() };
        Ok(Arc::new(last.insert(keys.map_err(failed)?).credential()))
    }
}

#[cfg(test)]
mod tests;
