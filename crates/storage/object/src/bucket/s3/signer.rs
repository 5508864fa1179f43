//! Signs requests to other services of AWS (Signature Version 4), with the credentials that a bucket of S3 would get. The
//! algorithm is that of `object_store`, except for a signature in the query, which that crate makes only for S3.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use object_store::aws::{AwsAuthorizer, AwsCredential, AwsCredentialProvider};
use object_store::client::HttpRequest;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::{digest, hmac};

use super::{Setup, client};
use crate::SetupError;
use crate::bucket::service::{Address, environment, is_token};
use crate::bucket::wire::Failure;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// How long a signature in a query is valid.
const PRESIGNED_SECONDS: u32 = 900;
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Signs requests to one service of AWS in one region. Clones share the credentials.
#[derive(Clone)]
pub struct AwsSigner {
    credentials: AwsCredentialProvider,
    /// Where they come from, for messages.
    origin: String,
    service: String,
    region: String,
}

impl AwsSigner {
    /// With the credentials of the environment, or with those of this cloud instance if `asks_instance`. Sends nothing.
    ///
    /// # Errors
    /// No credentials are configured, or a name cannot be one of AWS.
    pub fn new(service: &str, region: &str, asks_instance: bool) -> Result<AwsSigner, SetupError> {
        if let Some(name) = [service, region].into_iter().find(|name| !is_token(name)) {
            return Err(format!("{name:?} is no name of a service or a region of AWS").into());
        }
        // Only a client of a bucket gives access to the providers of credentials.
        let mut address =
            Address { bucket: "unused".to_owned(), asks_instance, ..Address::default() };
        address.settings.region = Some(region.to_owned());
        let Setup { s3, credentials, .. } = client(&address, &environment())?;
        Ok(AwsSigner {
            credentials: s3.credentials().clone(),
            origin: credentials.name,
            service: service.to_owned(),
            region: region.to_owned(),
        })
    }

    /// Adds the signature to a request that is complete. Needs a runtime of tokio.
    ///
    /// # Errors
    /// No usable credentials came within `wait`.
    pub async fn sign(&self, request: &mut reqwest::Request, wait: Duration) -> Result<(), String> {
        let keys = self.keys(wait).await?;
        authorize(&AwsAuthorizer::new(&keys, &self.service, &self.region), request)
    }

    /// The parameters of a signed `GET /?Action=ACTION` to `host`, not yet encoded. Needs a runtime of tokio.
    ///
    /// # Errors
    /// No usable credentials came within `wait`.
    pub async fn presign(
        &self,
        host: &str,
        action: &str,
        now_ms: i64,
        wait: Duration,
    ) -> Result<Vec<(&'static str, String)>, String> {
        let keys = self.keys(wait).await?;
        let now = UNIX_EPOCH + Duration::from_millis(now_ms.unsigned_abs());
        let time = humantime::format_rfc3339_seconds(now).to_string().replace(['-', ':'], "");
        let day = time.split('T').next().unwrap_or_default();
        let scope = format!("{day}/{}/{}/aws4_request", self.region, self.service);
        let mut parameters = vec![
            ("Action", action.to_owned()),
            ("X-Amz-Algorithm", ALGORITHM.to_owned()),
            ("X-Amz-Credential", format!("{}/{scope}", keys.key_id)),
            ("X-Amz-Date", time.clone()),
            ("X-Amz-Expires", PRESIGNED_SECONDS.to_string()),
            ("X-Amz-SignedHeaders", "host".to_owned()),
        ];
        parameters.extend(keys.token.clone().map(|token| ("X-Amz-Security-Token", token)));
        parameters.sort();
        let pairs = parameters
            .iter()
            .map(|(name, it)| format!("{name}={}", utf8_percent_encode(it, RESERVED)));
        let query = Vec::from_iter(pairs).join("&");
        let hash = |text: &str| hex(digest::digest(&digest::SHA256, text.as_bytes()).as_ref());
        let request = format!("GET\n/\n{query}\nhost:{host}\n\nhost\n{}", hash(""));
        let signed = format!("{ALGORITHM}\n{time}\n{scope}\n{}", hash(&request));
        let mac = |key: Vec<u8>, text: &str| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
        };
        let key = scope.split('/').fold(format!("AWS4{}", keys.secret_key).into_bytes(), mac);
        parameters.push(("X-Amz-Signature", hex(&mac(key, &signed))));
        Ok(parameters)
    }

    async fn keys(&self, wait: Duration) -> Result<Arc<AwsCredential>, String> {
        let failed = |why: String| format!("no credentials from {}: {why}", self.origin);
        let keys = tokio::time::timeout(wait, self.credentials.get_credential()).await;
        let keys = keys.map_err(|_| failed(format!("no response after {wait:?}")))?;
        let keys = keys.map_err(|error| failed(Failure::of(&error).to_string()))?;
        if !keys.token.iter().chain([&keys.key_id]).all(|text| is_token(text)) {
            return Err(failed("the key's id or the token is empty or has blanks".to_owned()));
        }
        Ok(keys)
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn authorize(authorizer: &AwsAuthorizer<'_>, request: &mut reqwest::Request) -> Result<(), String> {
    let body = request.body().and_then(reqwest::Body::as_bytes).unwrap_or_default();
    let mut signed = HttpRequest::new(Bytes::copy_from_slice(body).into());
    let url = request.url().as_str();
    *signed.uri_mut() = url.parse().map_err(|error| format!("{url} cannot be signed: {error}"))?;
    *signed.method_mut() = request.method().clone();
    *signed.headers_mut() = request.headers().clone();
    authorizer.try_authorize(&mut signed, None).map_err(|error| error.to_string())?;
    *request.headers_mut() = signed.into_parts().0.headers;
    Ok(())
}

#[cfg(test)]
mod tests;
