//! The one definition of an admin operation: its route, its rights, its types, its handler and its calls between nodes.
//! The server takes its routes and the OpenAPI file from these definitions, and the command line its requests.

use std::fmt;
use std::marker::PhantomData;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::{MapAccess, Visitor};
use serde::{Deserializer as _, Serialize};
use serde_json::{Value, json};
use thetis_access::rights::Row;

/// The characters that a value in an address cannot have.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// Defines the operations of a module, and a function `routes` that adds them to the `Routes` in scope.
///
/// ```text
/// include [submodule];
/// /// The summary for the OpenAPI file
/// pub NAME: "POST /path/{parameter}", [Alter on Cluster].changes(),
///     handler(Parameters, Body) -> Response, calls [CALL];
/// ```
///
/// - Methods of [`Row`] may follow the rights. An operation is `pub` if the command line uses it.
/// - `-> Response as MEDIA_TYPE` marks a handler that builds the HTTP response itself.
/// - `calls` lets other nodes make these calls. A call that several operations make is listed with the first.
macro_rules! operations {
    (@add $routes:ident $name:ident $handler:path;) => { $routes.add($name, $handler) };
    (@add $routes:ident $name:ident $handler:path; body $body:ty) => { $routes.add_with_body($name, $handler) };
    (@add $routes:ident $name:ident $handler:path; raw $media:expr) => { $routes.add_raw($name, $media, $handler) };
    (
        $(include [$($module:ident),+];)?
        $(
            #[doc = $summary:literal]
            $vis:vis $name:ident: $route:literal, [$($right:ident on $resource:ident),*] $(.$option:ident $value:tt)*,
            $($handler:ident)::+($params:ty $(, $body:ty)?) -> $response:ty $(as $media:expr)?
            $(, calls [$($call:path),+])?;
        )+
    ) => {
        $(
            #[doc = $summary]
            $vis const $name: $crate::AdminOperation<$params, $response $(, $body)?> = {
                use thetis_access as access;
                const NEEDS: &[access::rights::Right] =
                    &[$(access::rights::Right(access::Operation::$right, access::Resource::$resource)),*];
                $crate::AdminOperation {
                    row: &access::rights::Row::new(Routes::PROTOCOL, $route, NEEDS) $(.$option $value)*,
                    summary: $summary.trim_ascii(),
                    types: std::marker::PhantomData,
                }
            };
        )+

        pub(super) fn routes(routes: &mut Routes) {
            $(
                operations!(@add routes $name $($handler)::+; $(body $body)? $(raw $media)?);
                $($(routes.serve(&$call);)+)?
            )+
            $($($module::routes(routes);)+)?
        }
    };
}

/// An operation with the parameters `P` in its path and query, the response `T`, and the body `B`.
pub struct AdminOperation<P, T, B = ()> {
    /// Its method, path and rights.
    pub row: &'static Row,
    pub(crate) summary: &'static str,
    pub(crate) types: PhantomData<fn(P, B) -> T>,
}

impl<P: Serialize, T, B: Serialize> AdminOperation<P, T, B> {
    /// The request for it. Fields that are `None` are left out, since an older node refuses names that it does not know.
    pub fn request(&self, params: &P, body: &B) -> ClientRequest {
        let params = serde_json::to_string(params).expect("parameters have no maps");
        ClientRequest::new(self.row, &params, json!(body))
    }
}

/// A request as a client sends it.
#[derive(Clone)]
pub struct ClientRequest {
    /// That of its operation.
    pub row: &'static Row,
    /// With its query.
    pub path: String,
    /// In JSON.
    pub body: Option<String>,
}

impl ClientRequest {
    fn new(row: &'static Row, params: &str, mut body: Value) -> ClientRequest {
        if let Some(fields) = body.as_object_mut() {
            fields.retain(|_, value| !value.is_null());
        }
        let body = (!body.is_null()).then(|| body.to_string());
        let request = ClientRequest { row, path: row.path().to_owned(), body };
        // A `Value` would sort the parameters, and the audit trail shows a query as it was sent.
        let mut params = serde_json::Deserializer::from_str(params);
        params.deserialize_map(ParameterWriter(request)).expect("parameters are a struct")
    }

    /// Puts a parameter into its place in the path, or else into the query.
    pub fn add_parameter(&mut self, name: &str, value: &str) {
        let value = utf8_percent_encode(value, ESCAPED).to_string();
        let placeholder = format!("{{{name}}}");
        if self.path.contains(&placeholder) {
            self.path = self.path.replace(&placeholder, &value);
        } else {
            let separator = if self.path.contains('?') { '&' } else { '?' };
            self.path += &format!("{separator}{name}={value}");
        }
    }
}

/// Adds the fields of a struct to a request, in their order.
struct ParameterWriter(ClientRequest);

impl<'de> Visitor<'de> for ParameterWriter {
    type Value = ClientRequest;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("parameters")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<ClientRequest, A::Error> {
        while let Some((name, value)) = fields.next_entry()? {
            match value {
                Value::Null => {}
                Value::String(text) => self.0.add_parameter(name, &text),
                other => self.0.add_parameter(name, &other.to_string()),
            }
        }
        Ok(self.0)
    }
}

#[cfg(test)]
mod tests {
    use thetis_access::rights::Effect;

    use super::*;
    use crate::api::links::{ALTER_LINK, LinkName, LinkSettings};
    use crate::api::tables::{DROP_TABLE, DropTable};

    #[test]
    fn a_request_has_escaped_values_and_none_that_an_older_node_would_refuse() {
        let params = DropTable { topic: "a/{dry_run}?".into(), dry_run: true, purge: false };
        let request = DROP_TABLE.request(&params, &());
        assert_eq!(request.path, "/api/v1/tables/a%2F%7Bdry_run%7D%3F?dry_run=true");
        assert_eq!(request.body, None);

        let settings = LinkSettings { copies_acls: Some(false), ..LinkSettings::default() };
        let request = ALTER_LINK.request(&LinkName { link: "a".into() }, &settings);
        assert_eq!(request.body.as_deref(), Some(r#"{"copies_acls":false}"#));
    }

    fn line_of(row: &Row) -> String {
        let effect = match row.effect {
            Effect::Uses => "",
            Effect::Lists => "list",
            Effect::Changes => "change",
        };
        format!("`{}` | {} | {effect} | {} |", row.name, row.needs_text(), row.note)
            .replace("  ", " ")
    }

    #[test]
    fn the_document_shows_the_rights_of_each_operation_once() {
        const DOCUMENT: &str = include_str!("../../../../docs/reference/rights.md");
        let admin = Vec::from_iter(crate::operations::ROUTES.all.iter().map(|route| route.row));
        let api = Vec::from_iter(crate::api::ROUTES.all.iter().map(|route| route.row));
        for (heading, rows) in [("The admin listener", &admin), ("The HTTP API", &api)] {
            let section = DOCUMENT.split("\n## ").find(|it| it.starts_with(heading)).unwrap();
            let mut shown = Vec::new();
            for line in section.lines().filter(|it| it.starts_with("| `")) {
                let (names, cells) = line[2..].split_once(" | ").unwrap();
                shown.extend(names.split(", ").map(|name| format!("{name} | {cells}")));
            }
            for row in rows {
                assert!(shown.contains(&line_of(row)), "rights.md needs: {}", line_of(row));
                assert_eq!(rows.iter().filter(|it| it.name == row.name).count(), 1, "{}", row.name);
                let kinds = thetis_types::set_of(row.needs.iter().map(|right| right.1));
                assert_eq!(kinds.len(), row.needs.len(), "{}", row.name);
            }
            assert_eq!(shown.len(), rows.len(), "{heading}");
        }
    }
}
