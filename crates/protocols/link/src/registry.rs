//! Copies the schemas of a registry with Confluent's REST API, with their ids, versions and GUIDs. Owns the promise that a
//! schema is here before the records that name it: see [`SchemaCopier::cover`].

use std::collections::BTreeSet;
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::{Client, StatusCode, Url, redirect};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use thetis_schema::registry::{Config, Draft, Error, Guid, Mode, Reference, Subject, View, Which};
use thetis_schema_formats::Format;
use tokio::runtime::Runtime;

use crate::fault::Fault;
use crate::here::Here;
use crate::records::{Definition, Secrets};

const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(20);
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// Bytes of all schemas of a source together.
const SCHEMAS_BYTES_MAX: usize = 256 << 20;
/// Versions that are asked for at once.
const PAGE_VERSIONS: usize = 500;
/// The least time between two listings for records.
const PAUSE_MIN: Duration = Duration::from_millis(200);
/// That time as a multiple of how long a listing takes, so that a large registry is not kept busy.
const PAUSE_FACTOR: u32 = 4;

/// A version as the source tells it.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SourceSchema {
    subject: String,
    version: u32,
    id: u32,
    guid: Option<Guid>,
    schema_type: Option<String>,
    schema: String,
    references: Option<Vec<Reference>>,
    metadata: Option<Value>,
    rule_set: Option<Value>,
}

impl SourceSchema {
    fn name(&self) -> (String, u32, u32) {
        (self.subject.clone(), self.version, self.id)
    }

    fn draft(&self) -> Result<(Subject, Draft), Error> {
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

    /// Whether its id or its number means another schema here.
    fn conflicts(&self, view: &View<'_>) -> bool {
        let Ok((subject, draft)) = self.draft() else { return false };
        let numbered = view.version(&subject, Which::Number(self.version), true);
        let holder = view
            .by_id(self.id, &subject)
            .ok()
            .filter(|it| it.subject.context() == subject.context());
        let draft = Draft { id: None, version: None, guid: None, ..draft };
        numbered.is_ok_and(|it| it.id != self.id)
            || holder.is_some_and(|it| view.look_up(&it.subject, &draft, true).is_err())
    }
}

impl std::fmt::Display for SourceSchema {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "version {} of the subject {} (id {})", self.version, self.subject, self.id)
    }
}

#[derive(Default)]
struct Progress {
    /// The versions that are known to be here, or never can be.
    done: BTreeSet<(String, u32, u32)>,
    notes: Vec<String>,
    /// All that the source had at this time is here.
    covered: Option<Duration>,
    next_at: Duration,
}

/// The registry of a link's source. All its functions block.
pub(crate) struct SchemaCopier {
    url: Url,
    login: Option<(String, String)>,
    http: Client,
    /// Its own, because the node's may end during a request.
    runtime: Option<Runtime>,
    progress: Mutex<Progress>,
}

impl SchemaCopier {
    /// `None` if the link names no registry.
    pub(crate) fn new(link: &Definition, secrets: &Secrets) -> Result<Option<SchemaCopier>, Fault> {
        if link.registry_url.is_empty() {
            return Ok(None);
        }
        // No message repeats the URL, which may have a password.
        let url = Url::parse(&link.registry_url)
            .ok()
            .filter(|it| matches!(it.scheme(), "http" | "https"));
        let url =
            url.ok_or("registry_url is no URL; write it like https://registry.example:8081")?;
        if !url.username().is_empty() || url.password().is_some() || url.query().is_some() {
            return Err(
                "registry_url has a login or a query; give the login with --registry-login, or as registry_user and registry_password"
                    .into(),
            );
        }
        // Fails where a provider is installed already, which is as good.
        let _installed = rustls::crypto::ring::default_provider().install_default();
        let http = Client::builder().user_agent("thetis").timeout(RESPONSE_WAIT_MAX);
        let http = http.redirect(redirect::Policy::none()).no_proxy();
        let http = match &link.registry_tls_authorities[..] {
            "" if url.scheme() == "https" => http,
            // The system may have no authorities.
            "" => http.tls_certs_only([]),
            text => {
                let trust =
                    thetis_net::tls::client_of_texts(("registry_tls_authorities", text), None)?;
                http.tls_backend_preconfigured(Arc::unwrap_or_clone(trust))
            }
        };
        let user = Some(link.registry_user.clone()).filter(|it| !it.is_empty());
        Ok(Some(SchemaCopier {
            url,
            login: user.map(|user| (user, secrets.registry_password.clone())),
            http: http.build().map_err(causes)?,
            runtime: Some(tokio::runtime::Builder::new_current_thread().enable_all().build()?),
            progress: Mutex::default(),
        }))
    }

    /// `None` if there is no such thing.
    fn get<T: DeserializeOwned>(&self, path: &[&str], query: &str) -> Result<Option<T>, Fault> {
        let mut url = self.url.clone();
        url.path_segments_mut().expect("its scheme is HTTP").pop_if_empty().extend(path);
        url.set_query(Some(query).filter(|it| !it.is_empty()));
        let mut request = self.http.get(url.clone());
        if let Some((user, password)) = &self.login {
            request = request.basic_auth(user, Some(password));
        }
        let fetched =
            self.runtime.as_ref().expect("taken only when it is dropped").block_on(async {
                let mut response = request.send().await.map_err(causes)?;
                match response.status() {
                    StatusCode::NOT_FOUND => return Ok(None),
                    status if !status.is_success() => {
                        return Err(format!("the response is {status}"));
                    }
                    _ => {}
                }
                let mut body = Vec::new();
                while let Some(chunk) = response.chunk().await.map_err(causes)? {
                    body.extend_from_slice(&chunk);
                    if body.len() > RESPONSE_BYTES_MAX {
                        return Err(format!(
                            "the response has more than {RESPONSE_BYTES_MAX} bytes"
                        ));
                    }
                }
                serde_json::from_slice(&body)
                    .map_err(|_| "the response is not a registry's".to_owned())
            });
        Ok(fetched.map_err(|why| format!("could not read {url}: {why}"))?)
    }

    /// All versions, by rising id, which mostly has references before those that use them.
    fn list(&self, with_deleted: bool) -> Result<Vec<SourceSchema>, Fault> {
        let (mut all, mut names, mut bytes) = (Vec::new(), BTreeSet::new(), 0);
        let query = format!("deleted={with_deleted}&subjectPrefix=:*:&limit={PAGE_VERSIONS}");
        loop {
            let page = self
                .get::<Vec<SourceSchema>>(&["schemas"], &format!("{query}&offset={}", all.len()))?;
            // Not every registry has this route, or knows that prefix.
            let (page, is_last) = match page {
                None => (self.list_by_subject(with_deleted)?, true),
                Some(page) if page.is_empty() && all.is_empty() => {
                    (self.list_by_subject(with_deleted)?, true)
                }
                Some(page) => (page, false),
            };
            let (before, is_full) = (all.len(), page.len() == PAGE_VERSIONS);
            bytes +=
                page.iter().map(|it| it.schema.len() + size_of::<SourceSchema>()).sum::<usize>();
            all.extend(page.into_iter().filter(|it| names.insert(it.name())));
            if bytes > SCHEMAS_BYTES_MAX {
                return Err(format!(
                    "the source's schemas have more than {SCHEMAS_BYTES_MAX} bytes"
                )
                .into());
            }
            if is_last || !is_full || all.len() == before {
                all.sort_by_key(|it| it.id);
                return Ok(all);
            }
        }
    }

    fn list_by_subject(&self, with_deleted: bool) -> Result<Vec<SourceSchema>, Fault> {
        let (mut all, query) = (Vec::new(), format!("deleted={with_deleted}"));
        let subjects = self.get::<Vec<String>>(&["subjects"], &query)?;
        for subject in
            subjects.ok_or_else(|| format!("there is no schema registry at {}", self.url))?
        {
            let numbers = self.get::<Vec<u32>>(&["subjects", &subject, "versions"], &query)?;
            for number in numbers.unwrap_or_default() {
                all.extend(
                    self.get(&["subjects", &subject, "versions", &number.to_string()], &query)?,
                );
            }
        }
        Ok(all)
    }

    /// How many versions the source has. Adds those that cannot be imported to `problems`.
    pub(crate) fn plan(&self, here: &Here, problems: &mut Vec<String>) -> Result<usize, Fault> {
        let (all, view) = (self.list(true)?, here.registry.view()?);
        let mut conflicts = all.iter().filter(|it| it.conflicts(&view));
        if let Some(first) = conflicts.next() {
            let more = conflicts.count();
            problems.push(format!(
                "{first} and {more} more have an id or a number that means another schema here; delete those permanently"
            ));
        }
        Ok(all.len())
    }

    /// Returns when all schemas are here that the source had at the time `since`. A record that was at the source by then
    /// names no others.
    pub(crate) fn cover(&self, here: &Here, since: Duration) -> Result<(), Fault> {
        let mut progress = self.progress.lock();
        if progress.covered.is_some_and(|it| it >= since) {
            return Ok(());
        }
        std::thread::sleep(progress.next_at.saturating_sub(here.now()));
        let began = here.now();
        let listed = self.list(true);
        let took = here.now().saturating_sub(began);
        progress.next_at = here.now() + PAUSE_MIN.max(PAUSE_FACTOR * took);
        import(&here.registry.view()?, listed?, &mut progress)?;
        progress.covered = Some(began);
        Ok(())
    }

    /// Also copies soft deletions and the settings of subjects. Returns what cannot be copied.
    pub(crate) fn copy_all(&self, here: &Here) -> Result<Vec<String>, Fault> {
        self.cover(here, here.now())?;
        // In this order, a version that is registered in between does not look deleted.
        let done = self.progress.lock().done.clone();
        let live = BTreeSet::from_iter(self.list(false)?.iter().map(SourceSchema::name));
        let view = here.registry.view()?;
        let mut deleted = Vec::from_iter(done.difference(&live));
        deleted.sort_by_key(|(.., id)| std::cmp::Reverse(*id));
        for (subject, number, id) in deleted {
            let (subject, which) = (Subject::parse(subject)?, Which::Number(*number));
            if view.version(&subject, which, false).is_ok_and(|it| it.id == *id) {
                view.delete(&subject, Some(which), false)?;
            }
        }
        for name in BTreeSet::from_iter(live.iter().map(|it| &it.0[..]).chain([""])) {
            let path = ["config", name];
            let told = self.get::<Value>(&path[..1 + usize::from(!name.is_empty())], "")?;
            let Some(mut told) = told.filter(Value::is_object) else { continue };
            told["compatibility"] = told["compatibilityLevel"].take();
            let (subject, config) =
                (Subject::parse(name)?, serde_json::from_value::<Config>(told)?);
            if view.own_config(&subject).as_ref() != Some(&config) {
                view.set_config(&subject, Some(&config))?;
            }
        }
        Ok(self.progress.lock().notes.clone())
    }
}

impl Drop for SchemaCopier {
    fn drop(&mut self) {
        // The lookup of a name may still hang.
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

/// Fails if a record could be decoded with the wrong schema. A schema that is not valid here is only noted.
fn import(
    view: &View<'_>,
    mut left: Vec<SourceSchema>,
    progress: &mut Progress,
) -> Result<(), Fault> {
    left.retain(|it| !progress.done.contains(&it.name()));
    loop {
        let (count, mut invalid) = (left.len(), Vec::new());
        for told in left {
            match told.draft().and_then(|(subject, draft)| view.register(&subject, &draft)) {
                Ok(_) => drop(progress.done.insert(told.name())),
                Err(
                    error @ (Error::Invalid(_) | Error::InvalidSubject(_) | Error::TooLarge(_)),
                ) => {
                    invalid.push((told, error));
                }
                Err(error) => return Err(format!("{told} cannot be copied: {error}").into()),
            }
        }
        // Some may have lacked only a reference.
        if invalid.is_empty() || invalid.len() == count {
            progress.done.extend(invalid.iter().map(|(told, _)| told.name()));
            let note = |(told, why): &(SourceSchema, Error)| format!("{told} is not copied: {why}");
            progress.notes.extend(invalid.iter().map(note));
            return Ok(());
        }
        left = invalid.into_iter().map(|(told, _)| told).collect();
    }
}

/// Keeps this registry from giving out ids while a link copies schemas, and lets it again after the last. `was_copying` says
/// that a link did until now.
pub(crate) fn set_mode(here: &Here, was_copying: bool) -> Result<(), Fault> {
    here.records.catch_up()?;
    let links = here.records.definitions();
    let copies = links.values().any(|(it, _)| !it.is_finished && !it.registry_url.is_empty());
    if !copies && !was_copying {
        return Ok(());
    }
    let (view, all) = (here.registry.view()?, Subject::default());
    if copies || view.own_mode(&all) == Some(Mode::Import) {
        view.set_mode(&all, copies.then_some(Mode::Import), true)?;
    }
    Ok(())
}

/// The error with its causes, which alone say what happened.
fn causes(error: reqwest::Error) -> String {
    let error = error.without_url();
    let causes = std::iter::successors(error.source(), |cause| (*cause).source());
    causes.fold(error.to_string(), |words, cause| format!("{words}: {cause}"))
}
