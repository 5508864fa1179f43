//! The one gate of the HTTP listener: finds the row of a request in the table of rights, checks the client against it, and
//! begins the entry of a change in the audit trail. A request without a row reaches no handler.

use std::sync::LazyLock;

use axum::body::Bytes;
use axum::http::{Method, Request};
use thetis_access::audit::{Entry, setting};
use thetis_access::rights::{Effect, Instead, Protocol, Right, Row};
use thetis_access::{Attempt, CLUSTER, Operation, Resource};

use super::message::{AdminRequest, Failure, query_of, topic_name};
use super::policies;
use super::unload::DESTINATION;
use crate::creation::allow_creation;
use crate::error::Refused;
use crate::front::Front;
use crate::names::{TopicName, path_segments};
use crate::websocket::{self, Client};

/// The header in which a proxy names its client.
const ORIGINAL_PRINCIPAL: &str = "x-original-principal";

/// The paths that the names of rows abbreviate.
const ABBREVIATIONS: [(&str, &str); 3] = [
    ("TOPIC", "/admin/v2/{domain}/{tenant}/{namespace}/{topic}"),
    ("SCHEMA", "/admin/v2/schemas/{tenant}/{namespace}/{topic}"),
    ("NAMESPACE", "/admin/v2/namespaces/{tenant}/{namespace}"),
];

/// Policies whose values are the user's own texts. The audit trail shows only their names.
const FREE_TEXTS: [&str; 2] = ["properties", "property"];

/// A row with its name taken apart.
pub(crate) struct Route {
    pub(crate) row: &'static Row,
    pub(crate) methods: Vec<&'static str>,
    pub(crate) parts: Vec<&'static str>,
}

pub(crate) static ROUTES: LazyLock<Vec<Route>> =
    LazyLock::new(|| Protocol::PulsarHttp.rows().iter().map(Route::of).collect());

/// The parts of a path that stand where a route has names in braces.
#[derive(Default)]
struct Names<'a>(Vec<(&'static str, &'a [&'a str])>);

impl<'a> Names<'a> {
    fn all(&self, name: &str) -> Option<&'a [&'a str]> {
        self.0.iter().find(|(known, _)| *known == name).map(|(_, parts)| *parts)
    }

    fn one(&self, name: &str) -> Option<&'a str> {
        self.all(name)?.first().copied()
    }

    fn topic(&self) -> Result<Option<TopicName>, Failure> {
        let domain = self.one("{domain}").or(Some("persistent"));
        let parts = [domain, self.one("{tenant}"), self.one("{namespace}"), self.one("{topic}")];
        let parts: Option<Vec<&str>> = parts.into_iter().collect();
        parts.as_deref().or(self.all("{name...}")).map(topic_name).transpose()
    }
}

impl Route {
    fn of(row: &'static Row) -> Route {
        let (methods, path) = row.name.split_once(' ').unwrap_or_default();
        let spelled = |part| ABBREVIATIONS.iter().find(|it| it.0 == part).map_or(part, |it| it.1);
        let parts = path.split('/').flat_map(|part| spelled(part).split('/'));
        let parts = parts.filter(|part| !part.is_empty()).collect();
        Route { row, methods: methods.split(',').collect(), parts }
    }

    fn matches<'a>(&self, method: &Method, mut path: &'a [&'a str]) -> Option<Names<'a>> {
        self.methods.contains(&method.as_str()).then_some(())?;
        let mut names = Names::default();
        for part in &self.parts {
            let count = if part.ends_with("...}") { path.len().max(1) } else { 1 };
            let (own, rest) = path.split_at_checked(count)?;
            let fits = match *part {
                // Other words in this place begin other routes of the admin API.
                "{domain}" if self.parts[0] == "admin" => {
                    matches!(own, ["persistent" | "non-persistent"])
                }
                "{policy...}" => is_policy(method, own, names.one("{topic}").is_some()),
                _ => part.starts_with('{') || own == [*part],
            };
            fits.then_some(())?;
            names.0.push((part, own));
            path = rest;
        }
        path.is_empty().then_some(names)
    }
}

fn is_policy(method: &Method, path: &[&str], is_of_topic: bool) -> bool {
    let renamed = policies::subscription_limit(path).filter(|_| is_of_topic);
    let path = renamed.as_ref().map_or(path, |it| &it[..]);
    // Only a namespace reserves subscriptions. On a topic this path grants permissions, which needs another right.
    !(is_of_topic && matches!(path, ["permissions", ..]))
        && policies::is_policy(&AdminRequest::plain(method.clone(), path))
}

/// Refuses a request, or returns the client for which it is made, and its entry in the audit trail if it is a change.
pub(super) fn admit(
    mut client: Client,
    request: &Request<Bytes>,
) -> Result<(Client, Option<Entry>), Failure> {
    let original = request.headers().get(ORIGINAL_PRINCIPAL);
    let original = original.map(|it| String::from_utf8_lossy(it.as_bytes()));
    let access = &client.front.settings.access;
    client.identity =
        client.identity.acting_for(original.as_deref(), access, Protocol::PulsarHttp)?;

    let path = request.uri().path();
    let parts = path_segments(path);
    let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
    let found = ROUTES.iter().find_map(|it| Some((it, it.matches(request.method(), &parts)?)));
    let Some((route, names)) = found else {
        let (status, reason) = websocket::no_such_path();
        let is_socket = path.starts_with(websocket::PREFIX);
        return Err(if is_socket { Failure::new(status, reason) } else { Failure::nothing() });
    };
    let caller = client.caller();
    let attempt = caller.attempt(route.row);
    attempt.check_informed().map_err(Refused::from)?;
    let topic = names.topic()?;
    if !caller.is_free() && !route.row.needs.is_empty() && route.row.effect != Effect::Lists {
        match topic.as_ref().filter(|_| route.row.instead.is_none()) {
            Some(topic) => allow_topic(&client.front, attempt, request.method(), topic, &names),
            None => allow_cluster(&client.front, attempt, &names),
        }?;
    }
    // Where partitions are is not for the owner of a topic or tenant to say.
    let is_destination = |(key, value): &(String, String)| key == DESTINATION && !value.is_empty();
    if parts.last() == Some(&"unload")
        && query_of(request.uri()).iter().any(is_destination)
        && !caller.may(Operation::Alter, Resource::Cluster, CLUSTER)
    {
        let right = Right(Operation::Alter, Resource::Cluster);
        return Err(Refused::from(attempt.lacks(right, CLUSTER)).into());
    }
    let entry = (route.row.effect == Effect::Changes).then(|| {
        let entry = attempt.change_of(resource(topic.as_ref(), &names));
        entry.detail(detail(request, route, &names))
    });
    Ok((client, entry))
}

fn allow_cluster(front: &Front, attempt: Attempt<'_>, names: &Names<'_>) -> Result<(), Refused> {
    let tenant = names.one("{tenant}");
    let tenant = tenant.filter(|_| attempt.row.instead == Some(Instead::TenantAdministrator));
    if tenant.is_some_and(|tenant| front.permissions.administers(attempt.caller, tenant)) {
        return Ok(());
    }
    let mut checked = attempt.check_cluster().map_err(Refused::from);
    if let (Err(refused), Some(tenant)) = (&mut checked, tenant) {
        refused.message += &format!(", and is no administrator of {tenant}");
    }
    checked
}

fn allow_topic(
    front: &Front,
    attempt: Attempt<'_>,
    method: &Method,
    topic: &TopicName,
    names: &Names<'_>,
) -> Result<(), Refused> {
    let is_lookup = names.all("{name...}").is_some() || attempt.row.name == "GET TOPIC/partitions";
    if is_lookup && topic.is_coordinator() {
        return Ok(());
    }
    if attempt.row.operation(Resource::Topic) == Operation::Create {
        // What is created is a topic, never a partition.
        return Ok(attempt.check(Resource::Topic, &topic.stored())?);
    }
    if topic.partition().is_some() {
        // So that the rights are checked on what the name means now.
        front.topics.refresh(topic)?;
    }
    front.topics.allow(attempt.caller, attempt.row, topic)?;
    if let Some(subscription) = names.one("{subscription}") {
        front.permissions.allow_subscription(attempt, topic, subscription)?;
    }
    let may_create = matches!(
        (method, attempt.row.name),
        (&Method::PUT, "PUT,DELETE TOPIC/subscription/{subscription}")
            | (&Method::POST, "POST,DELETE SCHEMA/schema")
    );
    if may_create && front.topics.resolve(topic)?.is_none() {
        allow_creation(attempt, topic)?;
    }
    Ok(())
}

/// What a request changes, for the audit trail.
fn resource(topic: Option<&TopicName>, names: &Names<'_>) -> String {
    match (topic, names.one("{tenant}"), names.one("{namespace}")) {
        (Some(topic), ..) => format!("topic {}", topic.stored()),
        (_, Some(tenant), Some(namespace)) => format!("namespace {tenant}/{namespace}"),
        (_, Some(tenant), None) => format!("tenant {tenant}"),
        _ => "cluster".to_owned(),
    }
}

/// How it changes that: its method, what its path names besides, its parameters and its body.
fn detail(request: &Request<Bytes>, route: &Route, names: &Names<'_>) -> String {
    let mut words = vec![request.method().to_string()];
    let policy = names.all("{policy...}").unwrap_or_default();
    if let Some(name) = policy.first().filter(|it| FREE_TEXTS.contains(it)) {
        return format!("{} policy={name}", request.method());
    }
    for (name, parts) in names.0.iter().filter(|(name, _)| name.starts_with('{')) {
        words.push(match name.trim_matches(['{', '}', '.']) {
            "domain" | "tenant" | "namespace" | "topic" | "setting" => continue,
            "value" => setting(names.one("{setting}").unwrap_or_default(), &parts.join("/")),
            name => format!("{name}={}", parts.join("/")),
        });
    }
    words.extend(
        names.one("{setting}").filter(|_| request.method() == Method::DELETE).map(str::to_owned),
    );
    words.extend(request.uri().query().map(|query| setting("query", query)));
    // The records of clusters hold the credentials of their clients, and schemas are long.
    let shows_body = !route.parts.iter().any(|it| matches!(*it, "clusters" | "schemas"));
    if shows_body && !request.body().is_empty() {
        words.push(setting("body", &String::from_utf8_lossy(request.body())));
    }
    words.join(" ")
}
