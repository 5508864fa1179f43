//! From an address, settings and the environment to a client of S3. Owns what wins over what: the address
//! and the settings over the environment, in everything they say.

mod credentials;
pub(crate) mod signer;

use std::sync::Arc;

use async_trait::async_trait;
use object_store::ClientOptions;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, S3ConditionalPut};
use object_store::list::PaginatedListStore;
use object_store::multipart::MultipartStore;

use self::credentials::Source;
use super::renewal::{Renewal, Renewing};
use super::service::{Address, Bucket, Origin, Service, Variables, http_options, no_retries};
use crate::Settings;
use crate::SetupError;

/// The bucket at `address`.
pub(crate) fn bucket(address: &Address, variables: &Variables) -> Result<Bucket, SetupError> {
    let Setup { s3, credentials, renewal, endpoint } = client(address, variables)?;
    Ok(Bucket {
        service: Box::new(s3),
        address: format!("s3://{}", address.bucket),
        url: format!("s3://{}", address.bucket),
        endpoint,
        credentials,
        renewal,
        condition: "If-None-Match: *",
    })
}

#[async_trait]
impl Service for AmazonS3 {
    fn objects(&self) -> &dyn object_store::ObjectStore {
        self
    }

    fn pages(&self) -> &dyn PaginatedListStore {
        self
    }

    fn parts(&self) -> Option<&dyn MultipartStore> {
        Some(self)
    }

    async fn authorize(&self) -> object_store::Result<()> {
        self.credentials().get_credential().await.map(drop)
    }
}

/// What a client is made of.
struct Setup {
    /// Has sent nothing yet.
    s3: AmazonS3,
    /// Where the credentials come from.
    credentials: Origin,
    renewal: Option<Arc<dyn Renewal>>,
    /// Where requests go, unless to S3 itself.
    endpoint: Option<String>,
}

fn client(address: &Address, variables: &Variables) -> Result<Setup, SetupError> {
    let (source, credentials) = match &address.vended {
        Some(vended) => (Source::vended(vended), Origin::catalog()),
        None => {
            let source = Source::choose(&address.settings, address.asks_instance, variables)?;
            let origin = Origin { name: source.to_string(), renews: source.renews() };
            (source, origin)
        }
    };
    let builder = configured(&address.settings, variables)
        .with_bucket_name(&address.bucket)
        .with_http_connector(address.connector());
    let endpoint = endpoint(&builder);
    let build = |builder: AmazonS3Builder| builder.build().map_err(|error| error.to_string());
    let mut builder = source.set(builder, variables);
    let mut renewal: Option<Arc<dyn Renewal>> = None;
    if matches!(source, Source::WebIdentity | Source::Container | Source::Instance { .. }) {
        // Only a client gives access to its provider.
        let renewing = Renewing::new(build(builder.clone())?.credentials());
        builder = builder.with_credentials(renewing.clone());
        renewal = Some(renewing);
    }
    Ok(Setup { s3: build(builder)?, credentials, renewal, endpoint })
}

/// All but the bucket and the credentials.
fn configured(settings: &Settings, variables: &Variables) -> AmazonS3Builder {
    let mut options = ClientOptions::new();
    let mut builder = AmazonS3Builder::new();
    for (name, value) in variables.iter().filter(|(name, _)| name.starts_with("AWS_")) {
        match name.to_ascii_lowercase().parse::<AmazonS3ConfigKey>() {
            Ok(AmazonS3ConfigKey::Client(key)) => options = options.with_config(key, value),
            Ok(key) if !credentials::is_about(key) => builder = builder.with_config(key, value),
            // Chosen apart, or nothing that this client knows.
            Ok(_) | Err(_) => {}
        }
    }
    if let Some(endpoint) = &settings.endpoint {
        // `with_endpoint` would lose against AWS_ENDPOINT_URL_S3.
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }
    if let Some(region) = &settings.region {
        builder = builder.with_region(region);
    }
    builder = with_china_endpoints(builder);
    let options = http_options(options, endpoint(&builder).as_deref());
    builder
        .with_client_options(options)
        .with_retry(no_retries())
        .with_conditional_put(S3ConditionalPut::ETagMatch)
        .with_disable_bulk_delete(true)
}

/// China's regions have a domain of their own, which the client does not know.
fn with_china_endpoints(builder: AmazonS3Builder) -> AmazonS3Builder {
    let region = builder.get_config_value(&AmazonS3ConfigKey::Region);
    let Some(region) = region.filter(|it| it.starts_with("cn-") && endpoint(&builder).is_none())
    else {
        return builder;
    };
    let sts = builder.get_config_value(&AmazonS3ConfigKey::StsEndpoint);
    let sts = sts.unwrap_or_else(|| format!("https://sts.{region}.amazonaws.com.cn"));
    builder
        .with_endpoint(format!("https://s3.{region}.amazonaws.com.cn"))
        .with_virtual_hosted_style_request(false)
        .with_config(AmazonS3ConfigKey::StsEndpoint, sts)
}

/// Where requests go, unless to S3 itself.
fn endpoint(builder: &AmazonS3Builder) -> Option<String> {
    let endpoint = builder.get_config_value(&AmazonS3ConfigKey::S3Endpoint);
    endpoint.or_else(|| builder.get_config_value(&AmazonS3ConfigKey::Endpoint))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_region_in_china_without_an_endpoint_gets_its_domain() {
        let region = |name| AmazonS3Builder::new().with_region(name);
        let chosen = |builder| endpoint(&with_china_endpoints(builder));
        assert_eq!(chosen(region("cn-north-1")).unwrap(), "https://s3.cn-north-1.amazonaws.com.cn");
        assert_eq!(chosen(region("cn-north-1").with_endpoint("own")).unwrap(), "own");
        assert_eq!(chosen(region("eu-west-1")), None);
    }
}
