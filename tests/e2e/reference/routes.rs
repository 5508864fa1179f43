//! docs/reference/openapi.json as a node serves it, and routes.md, which is made from it.

use serde_json::Value;
use thetis_e2e::api::get;
use thetis_e2e::builder::Listener::Admin;
use thetis_e2e::server::Server;

use super::{assert_current, cell};

const HEAD: &str = "\
# Routes

<!-- Generated from /api/v1/openapi.json by `THETIS_RECORD=1 cargo xtask test reference::`. -->

The routes of the [HTTP API](../protocols/api.md), without the prefix `/api/v1`. [openapi.json](openapi.json) describes each
parameter and field, and the [table of rights](rights.md) who may use a route. Names in **bold** are required.
";

const COLUMNS: &str = "| route | does | takes |\n|---|---|---|\n";

/// In the order in which the page lists them.
const METHODS: [&str; 5] = ["get", "post", "put", "patch", "delete"];

#[test]
fn the_routes_are_current() {
    let node = Server::builder().listen(&[Admin]).start();
    let (status, document) = get(node.admin(), "/api/v1/openapi.json");
    assert_eq!(status, 200, "{document}");
    assert_current("openapi.json", &document);
    assert_current("routes.md", &page(&serde_json::from_str(&document).expect("it is JSON")));
}

fn page(document: &Value) -> String {
    let mut page = format!("{HEAD}\n{COLUMNS}");
    for (path, operations) in document["paths"].as_object().expect("it has paths") {
        for method in METHODS {
            let Some(operation) = operations.get(method) else { continue };
            page += &format!(
                "| `{} {}` | {} | {} |\n",
                method.to_uppercase(),
                path.trim_start_matches("/api/v1"),
                cell(text(&operation["summary"])),
                input(operation),
            );
        }
    }
    page
}

/// The names in an operation's query and body.
fn input(operation: &Value) -> String {
    let query = items(&operation["parameters"]).filter(|it| it["in"] == "query");
    let query = Vec::from_iter(query.map(|it| name(text(&it["name"]), it["required"] == true)));
    let schema = &operation["requestBody"]["content"]["application/json"]["schema"];
    let fields = schema["properties"].as_object().into_iter().flat_map(|it| it.keys());
    let is_required = |field: &str| items(&schema["required"]).any(|it| it == field);
    let body = Vec::from_iter(fields.map(|field| name(field, is_required(field))));
    let parts = [("query", query), ("body", body)].into_iter().filter(|(_, it)| !it.is_empty());
    Vec::from_iter(parts.map(|(part, names)| format!("{part}: {}", names.join(", ")))).join("<br>")
}

fn name(name: &str, is_required: bool) -> String {
    if is_required { format!("**`{name}`**") } else { format!("`{name}`") }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().expect("it is a string")
}
