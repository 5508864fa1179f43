//! The table of routes and of calls between nodes. A route's types give both its parsing and its part of the OpenAPI file,
//! so the two cannot differ.

use std::collections::BTreeMap;

use axum::Json;
use axum::response::{IntoResponse as _, Response};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use thetis_access::rights::{Protocol, Row};

use super::calls::Served;
use super::error::{Code, Error};
use super::input;
use super::request::Request;

/// For a route without parameters.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct NoParams {}

/// Takes the parameters and the body, which fit their schemas.
type Handler = Box<dyn Fn(&Request, Value, Value) -> Result<Response, Error> + Send + Sync>;

/// What a route responds with.
pub(super) enum Content {
    Json(fn(&mut SchemaGenerator) -> Schema),
    /// Of this media type.
    Raw(&'static str),
}

pub(super) struct Route {
    pub(super) row: &'static Row,
    pub(super) summary: &'static str,
    /// The schema of the values in its path and query.
    pub(super) params: Value,
    pub(super) body: Option<Value>,
    pub(super) content: Content,
    pub(super) handler: Handler,
}

impl Route {
    pub(super) fn method(&self) -> &'static str {
        self.row.name.split_once(' ').unwrap_or_default().0
    }

    pub(super) fn path(&self) -> &'static str {
        self.row.name.split_once(' ').unwrap_or_default().1
    }
}

/// The table. A route's `name` is that of its row in the table of rights, such as `GET /api/v1/topics/{topic}`. Handlers
/// may block.
#[derive(Default)]
pub(crate) struct Routes {
    pub(super) all: Vec<Route>,
    pub(super) calls: BTreeMap<&'static str, &'static dyn Served>,
}

impl Routes {
    /// Adds a route without a body.
    pub(crate) fn add<P, T>(
        &mut self,
        name: &str,
        summary: &'static str,
        handler: fn(&Request, P) -> Result<T, Error>,
    ) where
        P: DeserializeOwned + JsonSchema + 'static,
        T: Serialize + JsonSchema + 'static,
    {
        self.all.push(Route {
            row: row(name),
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
        name: &str,
        summary: &'static str,
        handler: fn(&Request, P, B) -> Result<T, Error>,
    ) where
        P: DeserializeOwned + JsonSchema + 'static,
        B: DeserializeOwned + JsonSchema + 'static,
        T: Serialize + JsonSchema + 'static,
    {
        self.all.push(Route {
            row: row(name),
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
        name: &str,
        summary: &'static str,
        media_type: &'static str,
        handler: fn(&Request, P) -> Result<Response, Error>,
    ) {
        self.all.push(Route {
            row: row(name),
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

fn row(name: &str) -> &'static Row {
    Protocol::Api.row(name).unwrap_or_else(|| panic!("{name} needs a row in the table of rights"))
}

fn typed<T: DeserializeOwned>(value: Value) -> Result<T, Error> {
    serde_json::from_value(value).map_err(|error| Error::new(Code::Malformed, error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::ROUTES;

    #[test]
    fn each_row_has_one_route_whose_parameters_have_the_values_of_its_path() {
        for row in Protocol::Api.rows() {
            let routes = Vec::from_iter(ROUTES.all.iter().filter(|route| route.row == row));
            let [route] = routes[..] else { panic!("{} has {} routes", row.name, routes.len()) };
            for name in route.path().split('/').filter_map(input::placeholder) {
                assert!(route.params["properties"].get(name).is_some(), "{}: {name}", row.name);
            }
        }
    }
}
