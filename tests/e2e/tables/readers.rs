//! Three independent readers of tables, as processes of `clients/tables`. A request is a line of JSON. The reader writes
//! the rows to the file that it names, and prints `answer` with null or an error.
//!
//! All give rows in one form: structs and maps are objects, decimals and UUIDs are strings, bytes are Latin-1 strings,
//! dates count days, and times count microseconds.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use thetis_e2e::driver::Driver;
use thetis_e2e::s3::{ACCESS_KEY, S3Server, SECRET_KEY};
use thetis_e2e::wait::eventually;
use thetis_e2e::{repository, tool};

/// A column such as `_thetis.offset`, one of `=`, `<`, `<=`, `>` and `>=`, and a value.
pub(crate) type Filter<'a> = (&'a str, &'a str, Value);

/// Where a table is found.
#[derive(Clone, Debug)]
pub(crate) struct Source(Value);

impl Source {
    /// The directory that has `metadata/`.
    pub(crate) fn directory(path: impl AsRef<Path>) -> Source {
        Source(json!({ "directory": path.as_ref() }))
    }

    /// A table of the namespace `thetis` in the REST catalog at `url`.
    pub(crate) fn catalog(url: &str, table: &str) -> Source {
        Source(json!({ "catalog": url, "table": table }))
    }

    /// The catalog gives a token for this `USER:PASSWORD`.
    pub(crate) fn with_credential(mut self, credential: &str) -> Source {
        self.0["credential"] = json!(credential);
        self
    }

    /// Its files are on this server. The Java reader has no client for S3.
    pub(crate) fn on_s3(mut self, server: &S3Server) -> Source {
        self.0["s3"] =
            json!({ "address": server.address(), "key": ACCESS_KEY, "secret": SECRET_KEY });
        self
    }
}

/// A running reader.
pub(crate) struct Reader {
    name: &'static str,
    driver: Driver,
}

impl Reader {
    /// Needs the mark `tables`.
    pub(crate) fn duckdb() -> Reader {
        Reader::python("duckdb")
    }

    /// Needs the mark `tables`.
    pub(crate) fn pyiceberg() -> Reader {
        Reader::python("pyiceberg")
    }

    fn python(name: &'static str) -> Reader {
        let mut python = Command::new(tool("tables/bin/python", "THETIS_E2E_TABLES_PYTHON"));
        python.arg(repository().join("tests/clients/tables/read_table.py")).arg(name);
        Reader { name, driver: Driver::spawn(&mut python) }
    }

    /// Needs the mark `iceberg`.
    pub(crate) fn java() -> Reader {
        let mut java = Command::new("java");
        java.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp"]);
        java.arg(tool("iceberg", "THETIS_E2E_ICEBERG").join("*"));
        java.arg(repository().join("tests/clients/tables/ReadTable.java"));
        Reader { name: "java", driver: Driver::spawn(&mut java) }
    }

    /// The rows that pass all filters, ordered by partition and offset.
    pub(crate) fn rows(
        &mut self,
        source: &Source,
        filters: &[Filter<'_>],
    ) -> Result<Vec<Value>, String> {
        let output = tempfile::NamedTempFile::new().expect("a temporary file can be made");
        let mut request = source.0.clone();
        request["filters"] = json!(filters);
        request["output"] = json!(output.path());
        self.driver.send(&request.to_string());
        let failure = self.driver.await_word("answer");
        if failure != "null" {
            return Err(format!("{}: {failure}", self.name));
        }
        let written = std::fs::read(output.path()).expect("the file is there");
        let mut rows: Vec<Value> = serde_json::from_slice(&written).expect("it is a list in JSON");
        rows.sort_by_key(place);
        Ok(rows)
    }

    /// Reads until the table has exactly `count` rows.
    pub(crate) fn wait_for(&mut self, source: &Source, count: usize) -> Vec<Value> {
        self.wait_until(source, &[], |rows| {
            if rows.len() == count {
                Ok(())
            } else {
                Err(format!("{} rows, not {count}", rows.len()))
            }
        })
    }

    /// Reads until that succeeds and `check` accepts the rows.
    pub(crate) fn wait_until(
        &mut self,
        source: &Source,
        filters: &[Filter<'_>],
        check: impl Fn(&[Value]) -> Result<(), String>,
    ) -> Vec<Value> {
        let what =
            format!("{} reads the expected rows of {} with {filters:?}", self.name, source.0);
        eventually(&what, || {
            self.rows(source, filters).and_then(|rows| check(&rows).map(|()| rows))
        })
    }

    pub(crate) fn name(&self) -> &str {
        self.name
    }
}

/// The partition and offset of a row.
pub(crate) fn place(row: &Value) -> (Option<i64>, Option<i64>) {
    (row["_thetis"]["partition"].as_i64(), row["_thetis"]["offset"].as_i64())
}
