//! Checks the settings with which the console logs in at the identity provider, and adds the client secret to its requests.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use reqwest::{StatusCode, Url};
use serde_json::Value;
use thetis_admin::{ConsoleProvider, Relay};
use thetis_input::secret;
use thetis_net::http::ANY_SITE;

use super::provider::Endpoint;
use crate::Error;
use crate::config::settings::Settings;
use crate::config::shared::authenticates_anywhere;
use crate::config::sites::origin;

const SCOPES_DEFAULT: &str = "openid profile email";

/// `None` if the console offers only passwords.
pub(crate) fn provider(settings: &Settings) -> Result<Option<ConsoleProvider>, Error> {
    let (client_id, scopes) = (&settings.access_console_client_id, &settings.access_console_scopes);
    let origins = &settings.access_console_origins.0;
    let secret_file = settings.access_console_client_secret_file.0.as_deref();
    if client_id.is_empty() {
        if scopes.is_empty() && origins.is_empty() && secret_file.is_none() {
            return Ok(None);
        }
        let message = "the other access.console_* settings need access.console_client_id";
        return Err(Error::settings(message).hint("set it to the console's id at the provider"));
    }
    if settings.access_token_keys_file.0.is_none() && settings.access_token_keys_url.is_empty() {
        let message = "access.console_client_id is set without an identity provider";
        return Err(Error::settings(message)
            .hint("set access.token_keys_url, access.token_issuer and access.token_audience"));
    }
    if !authenticates_anywhere(settings) {
        let message = "access.console_client_id is set, but the console needs no login";
        return Err(Error::settings(message).hint("set admin.authenticate"));
    }
    if origins.contains(ANY_SITE) {
        let message = "access.console_origins is *";
        return Err(Error::settings(message).hint("name the origin of the token endpoint"));
    }
    let issuer = settings.access_token_issuer.clone();
    let url = Url::parse(&issuer).ok();
    let Some(own) = url.and_then(|it| origin(&it.origin().ascii_serialization())) else {
        let message = format!("access.token_issuer is {issuer:?}, but the console needs a URL");
        return Err(Error::settings(message)
            .hint("use the issuer from the provider's OpenID configuration"));
    };
    let scopes = if scopes.is_empty() { SCOPES_DEFAULT } else { scopes };
    Ok(Some(ConsoleProvider {
        issuer,
        client_id: client_id.clone(),
        scopes: Vec::from_iter(scopes.split([' ', ',']).filter(|it| !it.is_empty())).join(" "),
        audience: settings.access_token_audience.clone(),
        origins: [own].into_iter().chain(origins.iter().cloned()).collect(),
        has_secret: secret_file.is_some(),
        relay: secret_file.map(|file| relay(settings, file)).transpose()?,
    }))
}

fn relay(settings: &Settings, secret_file: &Path) -> Result<Arc<dyn Relay>, Error> {
    secret::token(secret_file, |warning| tracing::warn!("{warning}"))?;
    let issuer = settings.access_token_issuer.trim_end_matches('/');
    let authorities = settings.access_token_keys_ca_file.0.clone();
    let url = Url::parse(&format!("{issuer}/.well-known/openid-configuration")).ok();
    let endpoint = url.map(|url| Endpoint { url, authorities }).filter(Endpoint::is_private);
    let configuration = endpoint.ok_or_else(|| {
        Error::settings(format!("access.token_issuer is {issuer:?}, but a client secret needs TLS"))
            .hint("use the provider's https:// URL")
    })?;
    let id = settings.access_console_client_id.clone();
    Ok(Arc::new(ConfidentialClient { configuration, id, secret_file: secret_file.to_owned() }))
}

#[derive(Debug)]
struct ConfidentialClient {
    configuration: Endpoint,
    id: String,
    /// Read for each request, so that the secret can change while the node runs.
    secret_file: PathBuf,
}

impl ConfidentialClient {
    fn endpoint(&self, name: &str) -> Result<Endpoint, String> {
        let Endpoint { url: own, authorities } = &self.configuration;
        let found = self.configuration.fetch().map_err(|why| format!("{own}: {why}"))?;
        let found: Value = serde_json::from_slice(&found).unwrap_or_default();
        let url = found[name].as_str().and_then(|it| Url::parse(it).ok());
        url.map(|url| Endpoint { url, authorities: authorities.clone() })
            .filter(|it| it.is_private() && it.url.scheme() == own.scheme())
            .ok_or_else(|| format!("{own} names no {name} with TLS"))
    }
}

impl Relay for ConfidentialClient {
    fn post(&self, endpoint: &str, form: &[(&str, String)]) -> Result<(StatusCode, Value), String> {
        let secret = secret::token(&self.secret_file, drop)
            .map_err(|_| "the node cannot read access.console_client_secret_file")?;
        let endpoint = self.endpoint(endpoint)?;
        // A form is encoded as a query is.
        let mut encoded = endpoint.url.clone();
        let client = [("client_id", &self.id), ("client_secret", &secret)];
        encoded.query_pairs_mut().clear().extend_pairs(form).extend_pairs(client);
        let (status, body) = endpoint.call(encoded.query())?;
        let mut body: Value = serde_json::from_slice(&body).unwrap_or_default();
        // A refusal may quote the request.
        if !status.is_success() && body.to_string().contains(&secret) {
            body = serde_json::json!({ "error": "invalid_client" });
        }
        Ok((status, body))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMPLETE: [(&str, &str); 7] = [
        ("access.console_client_id", "console"),
        ("access.console_scopes", "openid, groups"),
        ("access.console_origins", "https://tokens.example"),
        ("access.token_keys_url", "https://login.example/keys"),
        ("access.token_issuer", "https://login.example:443/realms/shop"),
        ("access.token_audience", "thetis"),
        ("admin.authenticate", "true"),
    ];

    fn with(changed: &str, text: &str) -> Result<Option<ConsoleProvider>, Error> {
        let values = COMPLETE.map(|(key, it)| (key, if key == changed { text } else { it }.into()));
        provider(&Settings::with(&values).unwrap())
    }

    #[test]
    fn the_console_may_reach_the_issuer_and_the_named_origins() {
        let provider = with("", "").unwrap().unwrap();
        assert_eq!(provider.origins, ["https://login.example", "https://tokens.example"]);
        assert_eq!(provider.scopes, "openid groups");
    }

    #[test]
    fn a_login_that_could_not_work_is_refused() {
        for (key, text, words) in [
            ("access.console_client_id", "", "need access.console_client_id"),
            ("access.token_keys_url", "", "without an identity provider"),
            ("admin.authenticate", "false", "needs no login"),
            ("access.console_origins", "*", "is *"),
            ("access.token_issuer", "shop", "needs a URL"),
            ("access.token_issuer", "https://a;script-src/", "needs a URL"),
        ] {
            let error = with(key, text).unwrap_err().to_string();
            assert!(error.contains(words), "{key}: {error}");
        }
    }
}
