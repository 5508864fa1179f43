//! Lists all versions that a registry has, whichever of the routes it has, and however it reads their flags.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;
use thetis_schema::registry::{Draft, Error, Guid, Reference, Subject};
use thetis_schema_formats::Format;

use super::http::Http;
use crate::fault::Fault;

/// Bytes of all schemas of a source together.
const SCHEMAS_BYTES_MAX: usize = 256 << 20;
/// Versions that are asked for at once.
const PAGE_VERSIONS: usize = 500;

/// By subject and number.
pub(super) type Versions = BTreeMap<(String, u32), Arc<SourceSchema>>;

/// A version as the source tells it.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SourceSchema {
    pub(super) subject: String,
    pub(super) version: u32,
    pub(super) id: u32,
    guid: Option<Guid>,
    schema_type: Option<String>,
    pub(super) schema: String,
    references: Option<Vec<Reference>>,
    metadata: Option<Value>,
    rule_set: Option<Value>,
}

impl SourceSchema {
    pub(super) fn name(&self) -> (String, u32) {
        (self.subject.clone(), self.version)
    }

    pub(super) fn draft(&self) -> Result<(Subject, Draft), Error> {
        let format = match self.schema_type.as_deref() {
            None | Some("" | "AVRO") => Format::Avro,
            Some("PROTOBUF") => Format::Protobuf,
            Some("JSON") => Format::Json,
            Some(other) => return Err(Error::Invalid(format!("its type is {other:?}"))),
        };
        let draft = Draft {
            references: self.references.clone().unwrap_or_default(),
            metadata: self.metadata.clone(),
            rule_set: self.rule_set.clone(),
            id: Some(self.id),
            version: Some(self.version),
            guid: self.guid,
            ..Draft::new(format, &self.schema)
        };
        Ok((Subject::parse(&self.subject)?, draft))
    }
}

impl std::fmt::Display for SourceSchema {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "version {} of the subject {} (id {})", self.version, self.subject, self.id)
    }
}

pub(super) struct Listing {
    pub(super) all: Versions,
    /// Those that are certainly not soft-deleted.
    pub(super) live: Versions,
}

/// All its functions block.
pub(super) struct Lister {
    pub(super) http: Http,
    /// The versions that were read one by one, and need not be again.
    pub(super) known: Mutex<Versions>,
}

impl Lister {
    /// Karapace lists soft-deleted versions only with `deleted=false`, so neither listing alone has all.
    pub(super) fn list(&self) -> Result<Listing, Fault> {
        let [mut all, mut live] = match self.by_pages(true)? {
            Some(first) => [first, self.by_pages(false)?.unwrap_or_default()],
            None => Default::default(),
        };
        // Not every registry has that route, or knows its prefix.
        if all.is_empty() && live.is_empty() {
            return Ok(Listing { all: self.by_subject()?, live });
        }
        live.retain(|name, it| all.insert(name.clone(), it.clone()).is_some());
        Ok(Listing { all, live })
    }

    fn by_pages(&self, with_deleted: bool) -> Result<Option<Versions>, Fault> {
        let (mut all, mut bytes) = (Versions::new(), 0);
        loop {
            let before = all.len();
            let query = format!(
                "deleted={with_deleted}&subjectPrefix=:*:&limit={PAGE_VERSIONS}&offset={before}"
            );
            let Some(page) = self.http.get::<Vec<SourceSchema>>(&["schemas"], &query)? else {
                return Ok((before > 0).then_some(all));
            };
            // A short page need not be the last: the registry may have a limit of its own.
            let is_unpaged = page.len() > PAGE_VERSIONS;
            page.into_iter().try_for_each(|it| add(&mut all, &mut bytes, Arc::new(it)))?;
            if is_unpaged || all.len() == before {
                return Ok(Some(all));
            }
        }
    }

    fn by_subject(&self) -> Result<Versions, Fault> {
        let (mut all, mut bytes) = (Versions::new(), 0);
        let subjects = self.http.get::<Vec<String>>(&["subjects"], "deleted=true")?;
        for subject in
            subjects.ok_or_else(|| format!("there is no schema registry at {}", self.http.url))?
        {
            for number in self.numbers(&subject, true)? {
                let mut found = self.known.lock().get(&(subject.clone(), number)).cloned();
                if found.is_none() {
                    let path = ["subjects", &subject, "versions", &number.to_string()];
                    found = self.http.get(&path, "deleted=true")?.map(Arc::new);
                    self.known.lock().extend(found.clone().map(|it| (it.name(), it)));
                }
                found.into_iter().try_for_each(|it| add(&mut all, &mut bytes, it))?;
            }
        }
        self.known.lock().retain(|name, _| all.contains_key(name));
        Ok(all)
    }

    /// Those of the versions of one subject.
    pub(super) fn numbers(&self, subject: &str, with_deleted: bool) -> Result<Vec<u32>, Fault> {
        let query = format!("deleted={with_deleted}");
        Ok(self.http.get(&["subjects", subject, "versions"], &query)?.unwrap_or_default())
    }
}

fn add(all: &mut Versions, bytes: &mut usize, version: Arc<SourceSchema>) -> Result<(), Fault> {
    *bytes += version.schema.len() + size_of::<SourceSchema>();
    if *bytes > SCHEMAS_BYTES_MAX {
        return Err(format!("the source's schemas have more than {SCHEMAS_BYTES_MAX} bytes").into());
    }
    all.insert(version.name(), version);
    Ok(())
}
