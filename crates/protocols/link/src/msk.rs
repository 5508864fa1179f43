//! SASL/AWS_MSK_IAM: the login to Amazon MSK with this node's AWS credentials. Owns which hosts get a signature. A link's
//! settings and its source's metadata can name any host, and the credentials are the node's, not the link's.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::json;
use thetis_object::http::ClientRuntime;
use thetis_object::{AwsSigner, SetupError};
use thetis_types::clock::Clock;

use crate::client::{SaslToken, TokenSource};

const CREDENTIALS_WAIT_MAX: Duration = Duration::from_secs(10);

/// Signs the logins of one link.
pub(crate) struct MskIam {
    has_tls: bool,
    clock: Arc<dyn Clock>,
    runtime: ClientRuntime,
    /// With its region. Made at the first login, so that a node without credentials still runs its other links.
    signer: Mutex<Option<(String, AwsSigner)>>,
}

impl MskIam {
    pub(crate) fn new(has_tls: bool, clock: Arc<dyn Clock>) -> std::io::Result<MskIam> {
        Ok(MskIam {
            has_tls,
            clock,
            runtime: ClientRuntime::without_threads()?,
            signer: Mutex::default(),
        })
    }

    fn signer(&self, region: String) -> Result<AwsSigner, String> {
        let mut known = self.signer.lock();
        if let Some((_, signer)) = known.as_ref().filter(|it| it.0 == region) {
            return Ok(signer.clone());
        }
        let signer = AwsSigner::new("kafka-cluster", &region, false).map_err(|why| {
            let cause = match &why {
                // Its remedy is for a bucket.
                SetupError::NoCredentials { .. } => "there are no credentials",
                SetupError::Invalid(cause) => cause,
            };
            format!(
                "{cause}; start each node with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, with AWS_PROFILE, or for the \
                 instance's role with AWS_EC2_METADATA_SERVICE_ENDPOINT"
            )
        })?;
        Ok(known.insert((region, signer)).1.clone())
    }
}

impl TokenSource for MskIam {
    fn mechanism(&self) -> &'static str {
        "AWS_MSK_IAM"
    }

    fn token(&self, host: &str) -> Result<SaslToken, String> {
        let signer = self.signer(region_of(host, self.has_tls)?)?;
        let now_ms = self.clock.wall_ms();
        let signing = signer.presign(host, "kafka-cluster:Connect", now_ms, CREDENTIALS_WAIT_MAX);
        let mut message = json!({"version": "2020_10_22", "host": host, "user-agent": "thetis"});
        for (name, value) in self.runtime.block_on(signing)? {
            message[name.to_ascii_lowercase()] = value.into();
        }
        let secret = message["x-amz-security-token"].as_str().unwrap_or_default().to_owned();
        Ok(SaslToken { message: message.to_string(), secret })
    }
}

/// The region to sign for, if the host may get a signature.
pub(crate) fn region_of(host: &str, has_tls: bool) -> Result<String, String> {
    if host == "localhost" || host.parse::<IpAddr>().is_ok_and(|it| it.is_loopback()) {
        let region = std::env::var("AWS_REGION").or_else(|_| std::env::var("AWS_DEFAULT_REGION"));
        return Ok(region.unwrap_or_else(|_| "us-east-1".to_owned()));
    }
    let name = host.to_ascii_lowercase();
    match Vec::from_iter(name.strip_suffix(".cn").unwrap_or(&name).split('.'))[..] {
        // Anybody can have a bucket whose name ends with .kafka.
        [_, .., "kafka" | "kafka-serverless", region, "amazonaws", "com"]
            if !region.starts_with("s3") =>
        {
            let why = "the mechanism aws-msk-iam needs TLS; give --source-tls-ca system";
            has_tls.then(|| region.to_owned()).ok_or_else(|| why.to_owned())
        }
        _ => Err(format!(
            "{host} is no broker of Amazon MSK, so it does not get this node's AWS credentials; use the names from `aws kafka \
             get-bootstrap-brokers`"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_brokers_of_msk_get_a_signature_and_only_over_tls() {
        for (host, region) in [
            ("b-1.shop.x1.c2.kafka.eu-west-1.amazonaws.com", Some("eu-west-1")),
            ("boot-x1.c1.kafka-serverless.us-east-2.amazonaws.com", Some("us-east-2")),
            ("b-1.shop.x1.c2.kafka.cn-north-1.amazonaws.com.cn", Some("cn-north-1")),
            ("b-1.kafka.eu-west-1.amazonaws.com.example", None),
            ("mine.kafka.s3-eu-west-1.amazonaws.com", None),
            ("kafka.elb.eu-west-1.amazonaws.com", None),
            ("192.0.2.1", None),
        ] {
            assert_eq!(region_of(host, true).ok().as_deref(), region);
            assert!(region_of(host, false).is_err());
        }
    }
}
