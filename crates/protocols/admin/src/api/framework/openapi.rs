//! The OpenAPI file, made from the table of routes.

use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Value, json};
use thetis_access::rights::Effect;

use super::error::Error;
use super::input::{list, placeholder};
use super::routes::{Content, Route, Routes};

/// Where it is served. It needs no login.
pub(crate) const PATH: &str = "/api/v1/openapi.json";

pub(crate) fn response(routes: &Routes) -> Response {
    ([(CONTENT_TYPE, "application/json")], format!("{:#}\n", document(routes))).into_response()
}

fn document(routes: &Routes) -> Value {
    let mut settings = SchemaSettings::draft2020_12().for_serialize();
    settings.definitions_path = "/components/schemas".into();
    let mut schemas = settings.into_generator();
    let error = json!({
        "description": "The request failed.",
        "content": { "application/json": { "schema": schemas.subschema_for::<Error>() } },
    });
    let mut paths = json!({});
    for route in &routes.all {
        paths[route.row.path()][route.row.method().to_lowercase()] = operation(route, &mut schemas);
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Thetis",
            "version": "1",
            "description": "Any node responds for the whole cluster. A node that has no authentication needs no login.",
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
        },
        "security": [{ "password": [] }, { "token": [] }],
        "paths": paths,
        "components": {
            "responses": { "Error": error },
            "schemas": schemas.take_definitions(true),
            "securitySchemes": {
                "password": { "type": "http", "scheme": "basic" },
                "token": { "type": "http", "scheme": "bearer" },
            },
        },
    })
}

fn operation(route: &Route, schemas: &mut SchemaGenerator) -> Value {
    let content = match route.content {
        Content::Json(schema) => json!({ "application/json": { "schema": schema(schemas) } }),
        Content::Raw(media_type) => json!({ media_type: {} }),
    };
    let segments = route.row.path().trim_start_matches(crate::api::PREFIX).split('/').skip(1);
    let words = Vec::from_iter(segments.map(|it| placeholder(it).unwrap_or(it)));
    let error = json!({ "$ref": "#/components/responses/Error" });
    let mut operation = json!({
        "operationId": format!("{}_{}", route.row.method().to_lowercase(), words.join("_")),
        "tags": [words.first()],
        "summary": route.summary,
        "description": rights(route),
        "parameters": parameters(route),
        "responses": { "200": { "description": "Done.", "content": content }, "4XX": error, "5XX": error },
    });
    if let Some(schema) = &route.body {
        operation["requestBody"] =
            json!({ "required": true, "content": { "application/json": { "schema": schema } } });
    }
    operation
}

fn rights(route: &Route) -> String {
    let needs = route.row.needs_text();
    let note =
        if route.row.note.is_empty() { String::new() } else { format!(" ({})", route.row.note) };
    match route.row.effect {
        Effect::Lists => format!("Each item needs {needs}{note}."),
        Effect::Uses | Effect::Changes => format!("Needs {needs}{note}."),
    }
}

fn parameters(route: &Route) -> Vec<Value> {
    let parameter = |(name, schema): (&String, &Value)| {
        let is_in_path = route.row.path().split('/').any(|it| placeholder(it) == Some(name));
        let mut schema = schema.clone();
        let description = schema.as_object_mut().and_then(|it| it.remove("description"));
        json!({
            "name": name,
            "in": if is_in_path { "path" } else { "query" },
            "required": is_in_path || list(&route.params["required"]).iter().any(|it| it == name),
            "description": description.unwrap_or_else(|| "".into()),
            "schema": without_null(schema),
        })
    };
    route.params["properties"].as_object().into_iter().flatten().map(parameter).collect()
}

/// An optional parameter is left out; a query has no null.
fn without_null(mut schema: Value) -> Value {
    if let [own, _null] = list(&schema["anyOf"]) {
        return own.clone();
    }
    if let [own, _null] = list(&schema["type"]) {
        schema["type"] = own.clone();
    }
    if let Some(Value::Array(choices)) = schema.get_mut("enum") {
        choices.retain(|it| !it.is_null());
    }
    if let Some(keywords) = schema.as_object_mut() {
        keywords.retain(|_, value| !value.is_null());
    }
    schema
}
