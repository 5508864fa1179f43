//! The rows of the Iceberg REST catalog. A table's metadata has values of its records, so it needs the right to read them.

use super::{Protocol, Right, Row, named_rows, topic};
use crate::Operation::Read;

const fn row(name: &'static str, needs: &'static [Right]) -> Row {
    Row::new(Protocol::Iceberg, name, needs)
}

named_rows! {
    TOKENS = row("POST /oauth/tokens", &[]).note("it is the login");
    CONFIG = row("GET /config", &[]);
    NAMESPACES = row("GET /namespaces", &[]);
    NAMESPACE = row("GET /namespaces/{namespace}", &[]);
    TABLES = row("GET /namespaces/{namespace}/tables", &[topic(Read)]).lists();
    TABLE = row("GET /namespaces/{namespace}/tables/{table}", &[topic(Read)]);
}
