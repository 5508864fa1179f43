//! The subjects of the schema registry, under the same rights as in its own API.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_access::{CLUSTER, Operation, Resource};
use thetis_schema::Level;
use thetis_schema::registry::{self, Draft, Mode, Reference, Subject, Version, View, Which};
use thetis_schema_formats::Format;
use thetis_types::set_of;

use super::{
    DeletedSchemas, SchemaCheck, SchemaDetail, SchemaHistory, SchemaOwner, SchemaReference,
    SchemaSettings, SchemaSummary, SchemaVersion, choice, in_turn, summary,
};
use crate::api::{Code, Error, NoParams, Outcome, Request, Routes};

operations! {
    /// Show the level and the mode that subjects inherit
    pub SHOW_DEFAULTS: "GET /api/v1/schemas/settings", [DescribeConfigs on Cluster],
        defaults(NoParams) -> SchemaSettings;
    /// Change the level or the mode that subjects inherit
    pub CHANGE_DEFAULTS: "PATCH /api/v1/schemas/settings", [AlterConfigs on Cluster].changes(),
        change_defaults(NoParams, SubjectChange) -> SchemaSettings;
    /// Show the versions and settings of a subject
    pub SHOW_HISTORY: "GET /api/v1/subjects/{subject}", [Describe on Topic],
        history(SubjectName) -> SchemaHistory;
    /// Change the level or the mode of a subject
    pub CHANGE_SETTINGS: "PATCH /api/v1/subjects/{subject}", [AlterConfigs on Topic].changes()
        .note("IMPORT also needs AlterConfigs on the cluster"),
        change(SubjectName, SubjectChange) -> SchemaSettings;
    /// Delete a subject, or one of its versions
    pub DELETE_VERSIONS: "DELETE /api/v1/subjects/{subject}", [Delete on Topic].changes(),
        delete(DeleteSubject) -> DeletedSchemas;
    /// Show a version of a subject
    pub SHOW_VERSION: "GET /api/v1/subjects/{subject}/versions/{version}", [Describe on Topic],
        detail(SubjectVersion) -> SchemaDetail;
    /// Register a schema under a subject
    pub REGISTER_SCHEMA: "POST /api/v1/subjects/{subject}/versions", [Write on Topic].changes(),
        register(SubjectName, NewSchema) -> SchemaVersion;
    /// Check whether a schema is compatible with a subject
    pub CHECK_SCHEMA: "POST /api/v1/subjects/{subject}/check", [Describe on Topic],
        check(SubjectName, NewSchema) -> SchemaCheck;
}

/// Names a subject.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct SubjectName {
    /// The subject. In another context it is `:.CONTEXT:NAME`.
    pub subject: String,
}

/// Names a version of a subject.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct SubjectVersion {
    /// The subject.
    pub subject: String,
    /// The version.
    pub version: u32,
}

/// Which versions to delete.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct DeleteSubject {
    /// The subject.
    pub subject: String,
    /// Only this version.
    pub version: Option<u32>,
    /// Remove what is soft-deleted, so that its ids no longer resolve.
    #[serde(default)]
    pub permanent: bool,
    /// Only say what would be deleted.
    #[serde(default)]
    pub dry_run: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "the OpenAPI file would show it")]
pub struct NewSchema {
    /// The definition.
    pub schema: String,
    /// `AVRO`, `PROTOBUF` or `JSON`; by default that of the latest version, or else `AVRO`.
    pub r#type: Option<String>,
    /// What it refers to.
    #[serde(default)]
    pub references: Vec<SchemaReference>,
    /// Its id, in the mode `IMPORT`.
    pub id: Option<u32>,
    /// Its version, in the mode `IMPORT`.
    pub version: Option<u32>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "the OpenAPI file would show it")]
pub struct SubjectChange {
    /// `NONE`; `BACKWARD`, `FORWARD` or `FULL`, each also with `_TRANSITIVE`; or `INHERIT`.
    pub compatibility: Option<String>,
    /// In place of that: `READWRITE`, `READONLY`, `READONLY_OVERRIDE`, `IMPORT` or `INHERIT`.
    pub mode: Option<String>,
    /// Begin an import although there are schemas.
    #[serde(default)]
    pub force: bool,
}

impl From<registry::Error> for Error {
    fn from(error: registry::Error) -> Error {
        use registry::Error::{Denied, Invalid, InvalidSubject, TooLarge, Unknown};
        match error {
            Unknown => Error::unavailable(error).with_outcome(Outcome::Unknown),
            Invalid(_) | InvalidSubject(_) | TooLarge(_) => Error::invalid(error),
            Denied(_) => Error::new(Code::Forbidden, error),
            _ if error.is_not_found() => Error::not_found(format!(
                "{}; `thetis schema list` shows what there is",
                error.to_string().trim_end_matches('.')
            )),
            _ if error.is_unavailable() => Error::unavailable(error),
            _ => Error::conflict(error),
        }
    }
}

/// Does `work` on what the user may see of the registry.
pub(super) fn viewing<T>(
    request: &Request,
    work: impl FnOnce(View<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    let may_describe =
        |topic: &str| request.caller.may(Operation::Describe, Resource::Topic, topic);
    work(request.backend.registry.view()?.restricted(&may_describe))
}

/// The subject of this name, if the user has the route's right on its topic.
fn permitted(request: &Request, name: &str) -> Result<Subject, Error> {
    let subject = Subject::parse(name)?;
    request.check(Resource::Topic, subject.topic())?;
    Ok(subject)
}

fn shown(version: &Version) -> SchemaVersion {
    SchemaVersion {
        version: version.number.into(),
        id: Some(version.id),
        r#type: version.format.to_string(),
        registered_ms: version.registered_ms,
        deleted: version.is_deleted,
    }
}

fn versions(view: View<'_>, subject: &Subject) -> Vec<SchemaVersion> {
    view.versions(subject, true).iter().flatten().map(shown).collect()
}

fn settings(view: View<'_>, subject: &Subject) -> SchemaSettings {
    SchemaSettings {
        compatibility: view.config(subject).level().name().to_owned(),
        mode: Some(view.mode(subject).name().to_owned()),
    }
}

/// The first `needed` names of the subjects that contain `search`, and how many there are.
pub(super) fn names(
    request: &Request,
    search: &str,
    with_deleted: bool,
    needed: usize,
) -> Result<(BTreeSet<String>, usize), Error> {
    let is_all = search.is_empty() && request.caller.is_free();
    viewing(request, |view| {
        let (some, all) =
            view.some_subjects(with_deleted, if is_all { needed } else { usize::MAX });
        let names = some.iter().map(Subject::to_string).filter(|it| it.contains(search));
        let names = set_of(names);
        let count = if is_all { all } else { names.len() };
        Ok((set_of(names.into_iter().take(needed)), count))
    })
}

pub(super) fn sum_up(view: View<'_>, name: &str) -> Option<SchemaSummary> {
    summary(SchemaOwner::Subject, name.to_owned(), &versions(view, &Subject::parse(name).ok()?))
}

fn defaults(request: &Request, _: NoParams) -> Result<SchemaSettings, Error> {
    viewing(request, |view| Ok(settings(view, &Subject::default())))
}

fn history(
    request: &Request,
    SubjectName { subject }: SubjectName,
) -> Result<SchemaHistory, Error> {
    let subject = Subject::parse(&subject)?;
    match subject.is_context() {
        true => request.attempt().require_on_cluster(Operation::DescribeConfigs)?,
        false => request.check(Resource::Topic, subject.topic())?,
    }
    viewing(request, |view| {
        Ok(SchemaHistory { settings: settings(view, &subject), versions: versions(view, &subject) })
    })
}

fn detail(
    request: &Request,
    SubjectVersion { subject, version }: SubjectVersion,
) -> Result<SchemaDetail, Error> {
    let subject = permitted(request, &subject)?;
    let reference =
        |Reference { name, subject, version }| SchemaReference { name, subject, version };
    viewing(request, |view| {
        let version = view.version(&subject, Which::Number(version), true)?;
        Ok(SchemaDetail {
            version: shown(&version),
            schema: view.definition(&version)?.text,
            references: version.references.into_iter().map(reference).collect(),
            properties: BTreeMap::new(),
        })
    })
}

impl NewSchema {
    fn draft(self, view: View<'_>, subject: &Subject) -> Result<Draft, Error> {
        let format = match self.r#type {
            None => {
                view.version(subject, Which::Latest, false).map_or(Format::Avro, |it| it.format)
            }
            Some(name) => {
                serde_json::from_value(name.to_ascii_uppercase().into()).map_err(|_| {
                    Error::invalid(format!(
                        "\"{name:.40}\" is no type of a subject; use AVRO, PROTOBUF or JSON"
                    ))
                })?
            }
        };
        let reference =
            |SchemaReference { name, subject, version }| Reference { name, subject, version };
        let references = self.references.into_iter().map(reference).collect();
        Ok(Draft {
            references,
            id: self.id,
            version: self.version,
            ..Draft::new(format, self.schema)
        })
    }
}

fn register(
    request: &Request,
    SubjectName { subject }: SubjectName,
    new: NewSchema,
) -> Result<SchemaVersion, Error> {
    let subject = permitted(request, &subject)?;
    // An import chooses ids, which all subjects share.
    if new.id.is_some() {
        request.attempt().require_on_cluster(Operation::AlterConfigs)?;
    }
    request.audit(Resource::Topic, subject.topic(), &subject);
    viewing(request, |view| {
        let draft = new.draft(view, &subject)?;
        Ok(shown(&in_turn(request, draft.text.len(), || view.register(&subject, &draft))?))
    })
}

fn check(
    request: &Request,
    SubjectName { subject }: SubjectName,
    new: NewSchema,
) -> Result<SchemaCheck, Error> {
    let subject = permitted(request, &subject)?;
    viewing(request, |view| {
        let draft = new.draft(view, &subject)?;
        let (version, reasons) = match in_turn(request, draft.text.len(), || {
            view.look_up(&subject, &draft, false)
        }) {
            Ok(known) => (Some(known.number.into()), Vec::new()),
            Err(error) if error.is_not_found() => {
                (None, in_turn(request, draft.text.len(), || view.check(&subject, &draft, None))?)
            }
            Err(error) => return Err(error.into()),
        };
        Ok(SchemaCheck { compatible: reasons.is_empty(), reasons, version })
    })
}

fn delete(
    request: &Request,
    DeleteSubject { subject, version, permanent, dry_run }: DeleteSubject,
) -> Result<DeletedSchemas, Error> {
    let subject = permitted(request, &subject)?;
    let named = version.map_or_else(|| "all".to_owned(), |it| it.to_string());
    request.audit(
        Resource::Topic,
        subject.topic(),
        format!("{subject} version={named} permanent={permanent}"),
    );
    viewing(request, |view| {
        let delete = if dry_run { View::deletable } else { View::delete };
        let numbers = delete(&view, &subject, version.map(Which::Number), permanent)?;
        Ok(DeletedSchemas { versions: numbers.into_iter().map(u64::from).collect(), permanent })
    })
}

fn change_defaults(
    request: &Request,
    _: NoParams,
    body: SubjectChange,
) -> Result<SchemaSettings, Error> {
    change(request, SubjectName { subject: String::new() }, body)
}

fn change(
    request: &Request,
    SubjectName { subject }: SubjectName,
    body: SubjectChange,
) -> Result<SchemaSettings, Error> {
    let subject = Subject::parse(&subject)?;
    let check_cluster = || request.attempt().require_on_cluster(Operation::AlterConfigs);
    let value = body.compatibility.as_deref().or(body.mode.as_deref()).unwrap_or_default();
    let detail = format!("{subject} {value:.40}");
    if subject.is_context() {
        check_cluster()?;
        request.audit(Resource::Cluster, CLUSTER, detail);
    } else {
        request.check(Resource::Topic, subject.topic())?;
        request.audit(Resource::Topic, subject.topic(), detail);
    }
    let view = request.backend.registry.view()?;
    match (body.compatibility, body.mode) {
        (Some(level), None) => {
            view.set_level(&subject, choice(&level, Level::of, &Level::ALL.map(Level::name))?)?
        }
        (None, Some(mode)) => {
            let mode = choice(&mode, Mode::of, &Mode::ALL.map(Mode::name))?;
            // An import chooses ids, which all subjects share.
            if mode == Some(Mode::Import) {
                check_cluster()?;
            }
            view.set_mode(&subject, mode, body.force)?;
        }
        _ => return Err(Error::invalid("give either compatibility or mode")),
    }
    Ok(settings(view, &subject))
}
