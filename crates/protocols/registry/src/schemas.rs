//! The routes under `/schemas`, and how a schema is shown.

use std::collections::BTreeSet;

use axum::http::StatusCode;
use serde_json::{Value, json};
use thetis_schema::registry::{Error, Reference, Subject, Version};
use thetis_schema_formats::{Format, Parsed};
use thetis_types::set_of;

use crate::request::{Request, selected};
use crate::response::{Refusal, Reply, reply};

/// Bytes of a list of schemas.
const LIST_BYTES_MAX: usize = 8 << 20;

/// The text of a version, in the `format` that is asked for.
pub(crate) fn text(request: &Request<'_>, version: &Version) -> Reply {
    Ok(formatted(request, version, request.view.definition(version)?.text)?)
}

fn formatted(request: &Request<'_>, version: &Version, text: String) -> Result<String, Error> {
    // Python's client caches the response to the descriptor that it sent, and its deserializer cannot read text.
    let is_serialized = || match request.parameter("format") {
        Some(format) => format.eq_ignore_ascii_case("serialized"),
        None => request.has_descriptor.get(),
    };
    if version.format == Format::Protobuf
        && is_serialized()
        && let Parsed::Protobuf(schema) = request.view.parsed(version)?
    {
        return Ok(schema.serialized());
    }
    Ok(text)
}

/// The references of a version, for a client that resolves a name without a context in that of `asked`.
fn references(
    request: &Request<'_>,
    version: &Version,
    asked: &Subject,
) -> Result<Vec<Reference>, Error> {
    let mut references = version.references.clone();
    let is_elsewhere = version.subject.context() != asked.context();
    let is_qualified =
        request.parameter("referenceFormat").is_some_and(|it| it.eq_ignore_ascii_case("qualified"));
    for reference in &mut references {
        let target = version.subject.resolve(&reference.subject)?;
        if is_elsewhere || (is_qualified && !target.context().is_empty()) {
            reference.subject = format!(":.{}:{}", target.context(), target.name());
        }
    }
    Ok(references)
}

fn schema(request: &Request<'_>, version: &Version, asked: &Subject) -> Result<Value, Error> {
    let definition = request.view.definition(version)?;
    Ok(json!({
        "guid": version.guid,
        "schemaType": version.format,
        "references": Some(references(request, version, asked)?).filter(|it| !it.is_empty()),
        "metadata": definition.metadata,
        "ruleSet": definition.rule_set,
        "schema": formatted(request, version, definition.text)?,
    }))
}

/// A version with its schema.
pub(crate) fn shown(request: &Request<'_>, version: &Version) -> Result<Value, Error> {
    let mut fields = schema(request, version, &version.subject)?;
    fields["subject"] = version.subject.to_string().into();
    fields["version"] = version.number.into();
    fields["id"] = version.id.into();
    fields["deleted"] = version.is_deleted.then_some(true).into();
    Ok(fields)
}

pub(crate) fn list(request: &Request<'_>) -> Reply {
    let versions = selected(request)?.into_iter().flat_map(|subject| {
        // It may have been deleted meanwhile.
        let all = request.view.versions(&subject, request.with_deleted()).unwrap_or_default();
        let earlier = if request.flag("latestOnly") { all.len().saturating_sub(1) } else { 0 };
        all.into_iter().skip(earlier)
    });
    let mut list = String::from("[");
    for (count, version) in request.page(versions)?.iter().enumerate() {
        let item = match shown(request, version) {
            Err(error) if error.is_not_found() => continue,
            item => reply(item?)?,
        };
        if list.len() + item.len() > LIST_BYTES_MAX {
            let why = format!(
                "the list has more than {LIST_BYTES_MAX} bytes; ask for parts, with offset and limit={count}"
            );
            return Err(Error::TooLarge(why).into());
        }
        list.extend([if list == "[" { "" } else { "," }, &item]);
    }
    Ok(list + "]")
}

pub(crate) fn by_id(request: &Request<'_>) -> Reply {
    let version = identified(request)?;
    let mut fields = schema(request, &version, &hint(request)?)?;
    if request.flag("fetchMaxId") {
        fields["maxId"] = request.view.highest_id(&version.subject).into();
    }
    // A parameter of Karapace.
    if request.flag("includeSubjects") {
        fields["subjects"] = Value::from_iter(subject_names(request)?);
    }
    reply(fields)
}

pub(crate) fn text_by_id(request: &Request<'_>) -> Reply {
    text(request, &identified(request)?)
}

pub(crate) fn by_guid(request: &Request<'_>) -> Reply {
    reply(schema(request, &with_guid(request)?, &hint(request)?)?)
}

pub(crate) fn ids_of_guid(request: &Request<'_>) -> Reply {
    // It may be readable only as a reference, and then is in no list.
    let version = with_guid(request)?;
    let holders = request.view.guid_holders(&version);
    let ids = set_of(holders.iter().chain([&version]).map(|it| (it.subject.context(), it.id)));
    let shown = |(context, id)| json!({"context": format!(".{context}"), "id": id});
    reply(Vec::from_iter(ids.into_iter().map(shown)))
}

fn with_guid(request: &Request<'_>) -> Result<Version, Error> {
    let guid = request.part("{guid}");
    let guid = guid.parse().map_err(|_| Error::NoSchema(Some(guid.to_owned())))?;
    request.view.by_guid(guid, &hint(request)?)
}

pub(crate) fn subjects(request: &Request<'_>) -> Reply {
    reply(request.page(subject_names(request)?)?)
}

fn subject_names(request: &Request<'_>) -> Result<BTreeSet<String>, Refusal> {
    Ok(set_of(holders(request)?.iter().map(|it| it.subject.to_string())))
}

pub(crate) fn versions(request: &Request<'_>) -> Reply {
    let place = |it: Version| json!({"subject": it.subject.to_string(), "version": it.number});
    reply(request.page(holders(request)?.into_iter().map(place))?)
}

fn holders(request: &Request<'_>) -> Result<Vec<Version>, Refusal> {
    let mut holders = request.view.holders(&identified(request)?);
    holders.retain(|it| request.with_deleted() || !it.is_deleted);
    Ok(holders)
}

fn identified(request: &Request<'_>) -> Result<Version, Refusal> {
    let text = request.part("{id}");
    let id: i32 = text.parse().map_err(|_| {
        let why = format!("the id is {text:?}; give a number up to {}", i32::MAX);
        Refusal::http(StatusCode::NOT_FOUND, why).worded("HTTP 404 Not Found")
    })?;
    let id = u32::try_from(id).map_err(|_| Error::NoSchema(Some(text.to_owned())))?;
    Ok(request.view.by_id(id, &hint(request)?)?)
}

fn hint(request: &Request<'_>) -> Result<Subject, Error> {
    request.subject().resolve(request.parameter("subject").unwrap_or_default())
}
