//! The routes under `/subjects`, `/compatibility` and `/contexts`.

use serde_json::json;
use thetis_access::{Operation, Resource};
use thetis_schema::registry::{Error, Subject, Version, Which};
use thetis_types::set_of;

use crate::request::{Request, selected};
use crate::response::{Refusal, Reply, reply};
use crate::schemas::{self, shown};

pub(crate) fn contexts(request: &Request<'_>) -> Reply {
    let subjects = request.view.subjects(true);
    let names = set_of(subjects.iter().map(Subject::context).chain([""]));
    let prefix = request.parameter("contextPrefix").unwrap_or_default();
    let names = names.iter().map(|name| format!(".{name}"));
    reply(request.page(names.filter(|name| name.starts_with(prefix)))?)
}

pub(crate) fn list(request: &Request<'_>) -> Reply {
    let mut subjects = selected(request)?;
    if request.flag("deletedOnly") {
        subjects.retain(|it| request.view.version(it, Which::Latest, false).is_err());
    }
    reply(request.page(subjects.iter().map(Subject::to_string))?)
}

pub(crate) fn versions(request: &Request<'_>) -> Reply {
    let mut versions = request.view.versions(request.subject(), request.with_deleted())?;
    if request.flag("deletedOnly") {
        versions.retain(|it| it.is_deleted);
    }
    reply(request.page(versions.iter().map(|it| it.number))?)
}

fn named(request: &Request<'_>, with_deleted: bool) -> Result<Version, Refusal> {
    Ok(request.view.version(
        request.subject(),
        request.which()?.unwrap_or(Which::Latest),
        with_deleted,
    )?)
}

pub(crate) fn version(request: &Request<'_>) -> Reply {
    reply(shown(request, &named(request, request.with_deleted())?)?)
}

pub(crate) fn text(request: &Request<'_>) -> Reply {
    schemas::text(request, &named(request, request.with_deleted())?)
}

pub(crate) fn referrers(request: &Request<'_>) -> Reply {
    let version = named(request, request.which()? != Some(Which::Latest))?;
    let referrers = request.view.referrers(&version, request.with_deleted());
    let ids = set_of(referrers.iter().map(|it| it.id));
    reply(request.page(ids)?)
}

pub(crate) fn by_metadata(request: &Request<'_>) -> Reply {
    let properties = Vec::from_iter(request.parameters("key").zip(request.parameters("value")));
    let version =
        request.view.latest_with(request.subject(), &properties, request.with_deleted())?;
    reply(shown(request, &version)?)
}

pub(crate) fn look_up(request: &Request<'_>) -> Reply {
    let version =
        request.view.look_up(request.subject(), &request.draft()?, request.with_deleted())?;
    reply(shown(request, &version)?)
}

pub(crate) fn check(request: &Request<'_>) -> Reply {
    let against = request.which()?;
    let messages = request.view.check(request.subject(), &request.draft()?, against)?;
    reply(
        json!({"is_compatible": messages.is_empty(), "messages": request.flag("verbose").then_some(&messages)}),
    )
}

pub(crate) fn register(request: &Request<'_>) -> Reply {
    let draft = request.draft()?;
    if draft.id.is_some() {
        request.authorize_import()?;
    }
    let version = request.view.register(request.subject(), &draft)?;
    // The version is registered, so a failure to read it back must not say that nothing was changed.
    reply(shown(request, &version).map_err(|_| Error::Unknown)?)
}

/// The response to a producer that registers an import of its schema, which it may read but not change.
pub(crate) fn registered_reference(request: &Request<'_>) -> Result<Option<String>, Refusal> {
    let is_producer = request.attempt.caller.may_with_any(Operation::Write, Resource::Topic);
    let Some(draft) = request.draft().ok().filter(|it| is_producer && it.id.is_none()) else {
        return Ok(None);
    };
    match request.view.look_up(request.subject(), &draft, false) {
        Ok(version) => reply(shown(request, &version)?).map(Some),
        Err(error) if error.is_unavailable() => Err(error.into()),
        Err(_) => Ok(None),
    }
}

pub(crate) fn delete(request: &Request<'_>) -> Reply {
    let which = request.which()?;
    let numbers = request.view.delete(request.subject(), which, request.flag("permanent"))?;
    if which.is_some() { reply(numbers.first().copied()) } else { reply(numbers) }
}
