//! The table of the protocols' operations and the rights that they need. The servers take the rights from it, and
//! docs/reference/rights.md shows it. Owns the rows; [`crate::Attempt`] checks a client against one.
//!
//! An operation without a row cannot be served: an HTTP request that matches none gets 404, and the other protocols find
//! their rows in a `match` over all commands or in a test over all APIs.

pub mod iceberg;
mod kafka;
pub mod pulsar;
mod pulsar_http;
mod registry;
pub mod text;

use std::fmt;

use crate::{Operation, Resource};

thetis_types::named_enum! {
    /// A way to talk to a node.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub enum Protocol {
        /// The Kafka protocol.
        Kafka = "kafka",
        /// Pulsar's binary protocol.
        Pulsar = "pulsar",
        /// Pulsar's admin and WebSocket APIs.
        PulsarHttp = "pulsar-http",
        /// The text protocol.
        Text = "text",
        /// The admin listener.
        Admin = "admin",
        /// The HTTP API on the admin listener.
        Api = "api",
        /// The Iceberg REST catalog on the admin listener.
        Iceberg = "iceberg",
        /// The REST API of the schema registry.
        Registry = "registry",
    }
    /// Its name in the audit trail.
    pub fn name;
}

impl Protocol {
    /// Its part of the table. The admin listener and its API define each row with its operation, in `thetis_admin`.
    #[must_use]
    pub fn rows(self) -> &'static [Row] {
        match self {
            Protocol::Kafka => kafka::ROWS,
            Protocol::Pulsar => pulsar::ROWS,
            Protocol::PulsarHttp => pulsar_http::ROWS,
            Protocol::Text => text::ROWS,
            Protocol::Admin | Protocol::Api => &[],
            Protocol::Iceberg => iceberg::ROWS,
            Protocol::Registry => registry::ROWS,
        }
    }

    /// The row of the operation with this name.
    #[must_use]
    pub fn row(self, name: &str) -> Option<&'static Row> {
        self.rows().iter().find(|row| row.name == name)
    }
}

/// An operation of ACLs on a kind of resource.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Right(pub Operation, pub Resource);

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} on {}", self.0, self.1.name())
    }
}

/// What a client may have in place of the rights of a row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Instead {
    /// This right on the cluster.
    Cluster(Operation),
    /// Being an administrator of the Pulsar tenant that the request names.
    TenantAdministrator,
}

/// What an operation does, as far as rights and the audit trail go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// It is refused without the right. Only a denial is recorded.
    Uses,
    /// It is never refused, and leaves out what the client has no right to.
    Lists,
    /// It is refused without the right, and always recorded.
    Changes,
}

/// One operation of one protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Row {
    /// Whose operation it is.
    pub protocol: Protocol,
    /// The API or command; for HTTP, the methods and the path.
    pub name: &'static str,
    /// The right that it needs on each resource that a request names, by the kind of the resource.
    pub needs: &'static [Right],
    /// What does as well.
    pub instead: Option<Instead>,
    /// What it does.
    pub effect: Effect,
    /// What only some requests need.
    pub note: &'static str,
}

impl Row {
    /// An operation with [`Effect::Uses`].
    pub const fn new(protocol: Protocol, name: &'static str, needs: &'static [Right]) -> Row {
        Row { protocol, name, needs, instead: None, effect: Effect::Uses, note: "" }
    }

    /// With [`Effect::Lists`].
    pub const fn lists(self) -> Row {
        Row { effect: Effect::Lists, ..self }
    }

    /// With [`Effect::Changes`].
    pub const fn changes(self) -> Row {
        Row { effect: Effect::Changes, ..self }
    }

    /// This right on the cluster does as well.
    pub const fn or_cluster(self, operation: Operation) -> Row {
        Row { instead: Some(Instead::Cluster(operation)), ..self }
    }

    const fn or_tenant(self) -> Row {
        Row { instead: Some(Instead::TenantAdministrator), ..self }
    }

    /// With what only some requests need.
    pub const fn note(self, note: &'static str) -> Row {
        Row { note, ..self }
    }

    /// The method of an HTTP route.
    pub fn method(&self) -> &'static str {
        self.name.split_once(' ').unwrap_or_default().0
    }

    /// The path of an HTTP route.
    pub fn path(&self) -> &'static str {
        self.name.split_once(' ').unwrap_or_default().1
    }

    /// Its rights, in words.
    #[must_use]
    pub fn needs_text(&self) -> String {
        let rights: Vec<String> = self.needs.iter().map(Right::to_string).collect();
        let mut needs = if rights.is_empty() { "nothing".to_owned() } else { rights.join(", ") };
        match self.instead {
            Some(Instead::Cluster(operation)) => needs += &format!(", or {}", cluster(operation)),
            Some(Instead::TenantAdministrator) => needs += ", or the tenant's administrator",
            None => {}
        }
        needs
    }

    /// What it needs on a resource of this kind. For a kind that it does not list, nothing less than all rights will do.
    #[must_use]
    pub fn operation(&self, resource: Resource) -> Operation {
        self.needs.iter().find(|right| right.1 == resource).map_or(Operation::All, |right| right.0)
    }
}

const fn topic(operation: Operation) -> Right {
    Right(operation, Resource::Topic)
}

const fn group(operation: Operation) -> Right {
    Right(operation, Resource::Group)
}

const fn cluster(operation: Operation) -> Right {
    Right(operation, Resource::Cluster)
}

const fn transaction(operation: Operation) -> Right {
    Right(operation, Resource::TransactionalId)
}

/// Gives each row a name by which its server refers to it, and lists them in `ROWS`.
macro_rules! named_rows {
    ($($name:ident = $row:expr;)*) => {
        $(
            /// The row of the command of this name.
            pub const $name: &Row = &$row;
        )*
        pub(super) const ROWS: &[Row] = &[$(*$name),*];
    };
}
use named_rows;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const DOCUMENT: &str = include_str!("../../../../docs/reference/rights.md");

    const PROTOCOLS: [Protocol; 6] = [
        Protocol::Kafka,
        Protocol::Pulsar,
        Protocol::PulsarHttp,
        Protocol::Text,
        Protocol::Iceberg,
        Protocol::Registry,
    ];

    /// The cells that follow the name.
    fn cells(row: &Row) -> String {
        let needs = row.needs_text();
        let effect = match row.effect {
            Effect::Uses => "",
            Effect::Lists => "list",
            Effect::Changes => "change",
        };
        format!("| {needs} | {effect} | {} |\n", row.note).replace("  ", " ")
    }

    /// Operations with the same cells share a line, so that it shows what a right allows.
    fn lines(rows: &[Row]) -> String {
        let mut seen = BTreeSet::new();
        let mut lines = String::new();
        for shared in rows.iter().map(cells).filter(|it| seen.insert(it.clone())) {
            let alike = rows.iter().filter(|row| cells(row) == shared);
            let names = Vec::from_iter(alike.map(|row| format!("`{}`", row.name)));
            lines += &format!("| {} {shared}", names.join(", "));
        }
        lines
    }

    #[test]
    fn the_document_shows_the_table() {
        let tables = PROTOCOLS.map(|protocol| {
            let lines = lines(protocol.rows());
            format!("| operation | needs | kind | note |\n|---|---|---|---|\n{lines}\n")
        });
        let missing: Vec<_> = tables.into_iter().filter(|it| !DOCUMENT.contains(it)).collect();
        assert!(missing.is_empty(), "docs/reference/rights.md needs:\n{}", missing.concat());
    }

    #[test]
    fn an_operation_has_one_row_and_one_right_for_each_kind_of_resource() {
        for protocol in PROTOCOLS {
            for row in protocol.rows() {
                assert_eq!((row.protocol, protocol.row(row.name)), (protocol, Some(row)));
                let kinds: BTreeSet<_> = row.needs.iter().map(|right| right.1).collect();
                assert_eq!(kinds.len(), row.needs.len(), "{}", row.name);
            }
        }
    }
}
