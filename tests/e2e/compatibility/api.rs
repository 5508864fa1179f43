//! The HTTP API by its OpenAPI file, and the routes of the schema registry and of the Iceberg catalog by their responses.
//!
//! An item of `api.txt` is a field and its type. `?` marks a field that may be null or missing.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};
use thetis_e2e::builder::Listener::{Admin, Registry};
use thetis_e2e::cluster::list;
use thetis_e2e::server::Server;
use thetis_e2e::wait::{eventually, such_that};

use super::{ACCEPTED, Found, add_metrics, add_responses, ask, fields_of, recorded, run};

/// The members of a JSON object; none of anything else.
fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flat_map(Map::iter)
}

/// Collects the fields of schemas. It follows references, because their names are not promised.
struct Fields<'a> {
    description: &'a Value,
    items: BTreeSet<String>,
}

impl<'a> Fields<'a> {
    fn resolve(&self, schema: &'a Value) -> &'a Value {
        let Some(reference) = schema["$ref"].as_str() else { return schema };
        self.description.pointer(reference.trim_start_matches('#')).expect("it is defined")
    }

    /// `is_variant`: it is one of several forms, so that its fields may be missing.
    fn add(&mut self, schema: &'a Value, path: &str, is_required: bool, is_variant: bool) {
        let schema = self.resolve(schema);
        let forms = Vec::from_iter(list(&schema["oneOf"]).iter().chain(list(&schema["anyOf"])));
        let is_null = |form: &Value| form["type"] == "null";
        let is_required = is_required && !forms.iter().any(|form| is_null(form));
        let forms = Vec::from_iter(forms.into_iter().filter(|form| !is_null(form)));
        for form in &forms {
            self.add(form, path, is_required, is_variant || forms.len() > 1);
        }
        let types = list(&schema["type"]).iter().chain([&schema["type"]]).filter_map(Value::as_str);
        let types = Vec::from_iter(types);
        let mark = if is_required && !types.contains(&"null") { "" } else { "?" };
        for kind in types.iter().filter(|kind| **kind != "null") {
            self.items.insert(format!("{path} {kind}{mark}"));
        }
        for value in list(&schema["enum"]).iter().chain(schema.get("const")) {
            self.items.insert(format!("{path}={value}"));
        }
        for (name, field) in members(&schema["properties"]) {
            let is_required = !is_variant && list(&schema["required"]).contains(&json!(name));
            self.add(field, &format!("{path}.{name}"), is_required, false);
        }
        for (keyword, suffix) in [("items", "[]"), ("additionalProperties", ".*")] {
            if schema[keyword].is_object() {
                self.add(&schema[keyword], &format!("{path}{suffix}"), true, false);
            }
        }
    }

    /// Adds the body of a request or of a response.
    fn add_body(&mut self, message: &'a Value, is_required: bool) {
        for (media_type, content) in members(&self.resolve(message)["content"]) {
            self.items.insert(media_type.clone());
            self.add(&content["schema"], "body", is_required, false);
        }
    }
}

fn request_fields(description: &Value, operation: &Value) -> BTreeSet<String> {
    let mut fields = Fields { description, items: BTreeSet::from(["served".to_owned()]) };
    for parameter in list(&operation["parameters"]) {
        let path = format!("{}.{}", parameter["in"], parameter["name"]).replace('"', "");
        fields.add(&parameter["schema"], &path, parameter["required"] == true, false);
    }
    let body = &operation["requestBody"];
    fields.add_body(body, body["required"] == true);
    fields.items
}

/// The fields that a released request lacks, and that it must now have: they are required, and it has what contains them.
fn newly_required<'a>(found: &'a BTreeSet<String>, released: &BTreeSet<String>) -> Vec<&'a String> {
    let is_released = |path: &str| released.iter().any(|it| it.starts_with(&format!("{path} ")));
    let is_missed = |item: &&String| {
        let Some((path, kind)) = item.split_once(' ') else { return false };
        let is_in_request = match path.rsplit_once('.') {
            // The items of a new list are as optional as the list.
            _ if path.ends_with("[]") => false,
            None | Some(("query", _)) => true,
            Some((parent, _)) => is_released(parent),
        };
        !kind.ends_with('?') && !is_released(path) && is_in_request
    };
    found.iter().filter(is_missed).collect()
}

#[test]
fn description() {
    let server = Server::builder().listen(&[Admin]).start();
    let description = server.api().get("/openapi.json");
    let released = recorded("api.txt");
    let mut found = Found::default();
    for (path, methods) in members(&description["paths"]) {
        for (method, operation) in members(methods) {
            let route = format!("{} {path}", method.to_uppercase());
            let request = request_fields(&description, operation);
            if let Some(released) = released.get(&route) {
                let required = newly_required(&request, released);
                assert!(required.is_empty(), "{route} requires new fields: {required:?}");
            }
            // A field of a request may become optional.
            found.imply(&route, request.iter().map(|item| item.trim_end_matches('?').to_owned()));
            found.add(&route, request);
            for (status, response) in members(&operation["responses"]) {
                // All routes share the response for errors.
                let subject = match response.get("$ref") {
                    Some(_) => format!("errors {status}"),
                    None => format!("{route} {status}"),
                };
                let mut fields = Fields { description: &description, items: BTreeSet::new() };
                fields.add_body(response, true);
                // A field of a response may become certain.
                found.imply(&subject, fields.items.iter().map(|item| format!("{item}?")));
                found.add(&subject, fields.items);
                found.add(&route, [status.clone()]);
            }
        }
    }
    found.keeps("api.txt");
}

#[test]
fn registry() {
    let server = Server::builder().listen(&[Admin, Registry]).start();
    let address = server.address(Registry);
    let requests = super::requests("registry-requests.txt");
    // The first request registers a schema, and may be repeated.
    let (request, body) = requests[0].split_at(requests[0].find(" {").expect("it has a body"));
    let registered = ask(address, request, ACCEPTED[1], body).1;
    let registered: Value = serde_json::from_str(&registered).expect("the response is JSON");
    let guid = registered["guid"].as_str().expect("a schema has a GUID");
    let mut found = Found::default();
    add_responses(&mut found, address, &requests, |line| line.replace("$GUID", guid));
    found.keeps("registry.txt");

    let mut metrics = Found::default();
    add_metrics(&mut metrics, server.admin());
    metrics.retain(|name| name.starts_with("thetis_registry_"));
    metrics.keeps("registry-metrics.txt");
}

/// A node whose topic `lake` has a table with a row.
fn node_with_table() -> Server {
    let acls = ["--access-enforce-acls=true", "--access-super-users=User:ANONYMOUS"];
    let server = Server::builder().listen(&[Admin]).flags(acls).start();
    let api = server.api();
    let settings = json!({ "thetis.table": "raw", "thetis.table.interval.ms": "100" });
    let topic = json!({ "name": "lake", "partitions": 1, "settings": settings });
    api.ok("POST", "/topics", Some(&topic));
    assert_eq!(run(&format!("produce lake --server {}", server.bootstrap()), "a coffee\n").0, 0);
    eventually("the table has the record", || {
        such_that(api.get("/tables/lake"), |table| {
            table["contents"]["rows"] == 1 && table["partitions"][0]["next_offset"] == 1
        })
    });
    server
}

#[test]
fn catalog_and_refusals() {
    let server = node_with_table();
    let mut found = Found::default();
    let requests = super::requests("admin-requests.txt");
    add_responses(&mut found, server.admin(), &requests, str::to_owned);
    found.keeps("admin.txt");

    let mut metrics = Found::default();
    add_metrics(&mut metrics, server.admin());
    metrics.retain(|name| name.starts_with("thetis_table"));
    metrics.keeps("table-metrics.txt");
}

/// The `--json` output of the commands that are clients of the HTTP API.
#[test]
fn commands() {
    let server = node_with_table();
    let at = server.bootstrap();
    assert_eq!(run(&format!("group reset billing --to 0 --topic lake --server {at}"), "").0, 0);
    let mut found = Found::default();
    for (command, arguments) in [
        ("health", ""),
        ("jobs", ""),
        ("export", ""),
        ("search", "lake coffee"),
        ("table list", ""),
        ("table show", "lake"),
        ("table drop", "lake --dry-run"),
        ("producer list", ""),
        ("reader list", ""),
        ("reader describe", "billing"),
        ("reader reset", "billing --to 1"),
        ("reader delete", "billing"),
        ("schema register", "a --file -"),
        ("schema check", "a --file -"),
        ("schema list", ""),
        ("schema show", "a"),
        ("schema compatibility", "a"),
        ("schema mode", "a"),
        ("schema delete", "a"),
        ("quota set", "--user alice --produce-rate 1MiB"),
        ("quota list", ""),
        ("quota delete", "--user alice"),
        ("acl add", "--user alice --operation read --topic lake"),
        ("acl list", ""),
        ("acl delete", "--user alice"),
    ] {
        add_command(&mut found, &server, command, arguments);
    }
    add_undo_commands(&mut found, &server);
    // Whether these are known depends on the moment. `api.txt` has their types.
    if let Some(items) = found.0.get_mut("thetis jobs --json") {
        items.retain(|item| !["success", "error", "fault"].iter().any(|it| item.contains(it)));
    }
    found.keeps("api-commands.txt");
}

/// Creates a topic from a file, and deletes it twice.
fn add_undo_commands(found: &mut Found, server: &Server) {
    let file = tempfile::NamedTempFile::new().expect("a temporary file can be made");
    let state = "[[topic]]\nname = 'undone'\nsettings = { 'thetis.undo.ms' = '3600000' }\n";
    std::fs::write(&file, state).expect("a file can be written");
    add_command(found, server, "apply", &file.path().display().to_string());
    server.api().ok("DELETE", "/topics/undone", None);
    add_command(found, server, "topic deleted", "");
    add_command(found, server, "topic restore", "undone");
    server.api().ok("DELETE", "/topics/undone", None);
    add_command(found, server, "topic purge", "undone");
}

fn add_command(found: &mut Found, server: &Server, command: &str, arguments: &str) {
    let line = format!("{command} {arguments} --json --admin {}", server.admin());
    let (code, said) = run(&line, r#""string""#);
    assert_eq!(code, 0, "{line}: {said}");
    let fields = fields_of(&said).into_iter().filter(|field| !field.ends_with(" null"));
    found.add(&format!("thetis {command} --json"), fields);
}

#[test]
#[ignore = "ci: slow"]
fn links() {
    let source = Server::builder().start();
    let server = Server::builder().listen(&[Admin]).start();
    let at = source.bootstrap();
    let produce =
        |topic| assert_eq!(run(&format!("produce {topic} --server {at}"), "a tea\n").0, 0);
    produce("first");
    produce("second");
    let mut found = Found::default();
    let mut link = |command, arguments: &str| {
        add_command(&mut found, &server, &format!("link {command}"), arguments);
    };
    link("plan", &format!("site --source {at}"));
    link("create", &format!("site --source {at}"));
    link("sync", "site");
    link("alter", "site --rate 5MB");
    link("pause", "site");
    link("resume", "site");
    link("promote", "site --topics first --wait 3m");
    eventually("the link has no lag", || {
        such_that(server.api().get("/links/site"), |it| it["lag_records"] == 0)
    });
    let mut metrics = Found::default();
    add_metrics(&mut metrics, server.admin());
    metrics.retain(|name| name.starts_with("thetis_link_"));
    metrics.keeps("link-metrics.txt");
    link("list", "");
    link("status", "site");
    link("verify", "site");
    link("failover", "site");
    produce("second");
    link("rescue", "site");
    link("delete", "site --force");
    // Whether these are known depends on the moment. `api.txt` has their types.
    for items in found.0.values_mut() {
        items
            .retain(|item| !["lag_", "partitions[]", "notes[]"].iter().any(|it| item.contains(it)));
    }
    found.keeps("link-commands.txt");
}
