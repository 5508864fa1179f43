//! The demo as a client of the schema registry: registers an Avro schema, and frames values as its serializers do.

use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use thetis_schema_formats::{Budget, Codec, Format, Parsed, ValueError};

pub(super) struct Serializer {
    id: u32,
    codec: Arc<dyn Codec>,
}

#[derive(Deserialize)]
struct Registered {
    id: u32,
}

impl Serializer {
    /// Registers `schema` for the values of `topic`.
    pub(super) fn register(
        registry: SocketAddr,
        topic: &str,
        schema: &str,
        wait_max: Duration,
    ) -> Result<Serializer, Box<dyn Error>> {
        let client = reqwest::Client::builder().no_proxy().timeout(wait_max);
        let client = client.tls_backend_preconfigured(crate::admin::trusting_nobody()).build()?;
        let request = client
            .post(format!("http://{registry}/subjects/{topic}-value/versions"))
            .header("content-type", "application/json")
            .body(json!({ "schema": schema }).to_string());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let body = runtime.block_on(async { request.send().await?.bytes().await })?;
        let Registered { id } =
            serde_json::from_slice(&body).map_err(|_| String::from_utf8_lossy(&body))?;
        Ok(Serializer { id, codec: Parsed::parse(Format::Avro, schema, &[])?.codec(&[])? })
    }

    pub(super) fn serialize(&self, value: &Value) -> Result<Vec<u8>, ValueError> {
        Ok([&[0][..], &self.id.to_be_bytes(), &self.codec.encode(value, &mut Budget::default())?]
            .concat())
    }
}
