//! The table of routes and of calls between nodes. A route's types give both its parsing and its part of the OpenAPI file,
//! so the two cannot differ.

use std::collections::BTreeMap;

use axum::Json;
use axum::body::Bytes;
use axum::response::{IntoResponse as _, Response};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use thetis_access::rights::{Protocol, Row};

use super::calls::Served;
use super::error::Error;
use super::input;
use super::request::Request;
use crate::AdminOperation;

/// For a route without parameters.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct NoParams {}

/// Takes the parameters and the body, which fit their schemas.
type Handler = Box<dyn Fn(&Request, Value, Value) -> Result<Response, Error> + Send + Sync>;

/// What a route responds with.
pub(super) enum Content {
    Json(fn(&mut SchemaGenerator) -> Schema),
    /// Of this media type.
    Raw(&'static str),
}

pub(crate) struct Route {
    pub(crate) row: &'static Row,
    pub(super) summary: &'static str,
    /// The schema of the values in its path and query.
    pub(super) params: Value,
    pub(super) body: Option<Value>,
    pub(super) content: Content,
    pub(super) handler: Handler,
}

/// The table. Handlers may block.
#[derive(Default)]
pub(crate) struct Routes {
    pub(crate) all: Vec<Route>,
    pub(super) calls: BTreeMap<&'static str, &'static dyn Served>,
}

impl Routes {
    pub(crate) const PROTOCOL: Protocol = Protocol::Api;

    /// Adds a route without a body.
    pub(crate) fn add<P, T>(
        &mut self,
        AdminOperation { row, summary, .. }: AdminOperation<P, T>,
        handler: fn(&Request, P) -> Result<T, Error>,
    ) where
        P: DeserializeOwned + JsonSchema + 'static,
        T: Serialize + JsonSchema + 'static,
    {
        self.all.push(Route {
            row,
            summary,
            params: input::schema(P::json_schema),
            body: None,
            content: Content::Json(SchemaGenerator::subschema_for::<T>),
            handler: Box::new(move |request, params, _| {
                Ok(Json(handler(request, typed(params)?)?).into_response())
            }),
        });
    }

    /// Adds a route with a body in JSON.
    pub(crate) fn add_with_body<P, B, T>(
        &mut self,
        AdminOperation { row, summary, .. }: AdminOperation<P, T, B>,
        handler: fn(&Request, P, B) -> Result<T, Error>,
    ) where
        P: DeserializeOwned + JsonSchema + 'static,
        B: DeserializeOwned + JsonSchema + 'static,
        T: Serialize + JsonSchema + 'static,
    {
        self.all.push(Route {
            row,
            summary,
            params: input::schema(P::json_schema),
            body: Some(input::schema(B::json_schema)),
            content: Content::Json(SchemaGenerator::subschema_for::<T>),
            handler: Box::new(move |request, params, body| {
                Ok(Json(handler(request, typed(params)?, typed(body)?)?).into_response())
            }),
        });
    }

    /// Adds a route whose response is of `media_type`.
    pub(crate) fn add_raw<P: DeserializeOwned + JsonSchema + 'static>(
        &mut self,
        AdminOperation { row, summary, .. }: AdminOperation<P, Bytes>,
        media_type: &'static str,
        handler: fn(&Request, P) -> Result<Response, Error>,
    ) {
        self.all.push(Route {
            row,
            summary,
            params: input::schema(P::json_schema),
            body: None,
            content: Content::Raw(media_type),
            handler: Box::new(move |request, params, _| handler(request, typed(params)?)),
        });
    }

    /// Lets other nodes make this call.
    pub(crate) fn serve(&mut self, call: &'static dyn Served) {
        let before = self.calls.insert(call.name(), call);
        assert!(before.is_none(), "two calls are named {}", call.name());
    }
}

fn typed<T: DeserializeOwned>(value: Value) -> Result<T, Error> {
    serde_json::from_value(value).map_err(Error::malformed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::ROUTES;

    #[test]
    fn the_parameters_of_each_route_have_the_values_of_its_path() {
        for route @ Route { row, .. } in &ROUTES.all {
            for name in row.path().split('/').filter_map(input::placeholder) {
                assert!(route.params["properties"].get(name).is_some(), "{}: {name}", row.name);
            }
        }
    }
}
