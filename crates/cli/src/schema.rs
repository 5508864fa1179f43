//! `thetis schema`: the subjects of the schema registry, and the versions that Pulsar's clients give a topic.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde::Serialize;
use thetis_admin::api::NoParams;
use thetis_admin::api::schemas::subjects::{
    self, DeleteSubject, SubjectChange, SubjectName, SubjectVersion,
};
use thetis_admin::api::schemas::topics::{self, DeleteSchema, StrategyChange, TopicVersion};
use thetis_admin::api::schemas::{
    self, ListSchemas, SchemaReference, SchemaSettings, SchemaVersion,
};
use thetis_admin::api::storage::TopicName;
use thetis_input::encoding;
use thetis_schema_formats::Format;
use thetis_types::map_of;

use crate::exit::{Exit, Failure};
use crate::output;
use crate::request::{AdminRequest, json_help};

/// Subcommands of `thetis schema`.
#[derive(Subcommand, Debug)]
pub(crate) enum SchemaCommand {
    /// List the subjects and the topics with a Pulsar schema, or the versions of one.
    List {
        #[command(flatten)]
        target: Target,
        /// Include what is soft-deleted.
        #[arg(long)]
        deleted: bool,
    },
    /// Print the definition of a version.
    Show {
        #[command(flatten)]
        target: Target,
        /// The version [default: the latest].
        #[arg(long, value_name = "NUMBER")]
        version: Option<u64>,
    },
    /// Add a version, unless one has this schema already.
    #[command(after_help = "\
Examples:
  thetis schema register orders-value --file order.avsc
  thetis schema register orders-value --file order.proto --reference money.proto=money:1
  thetis schema register --topic greetings --type STRING")]
    Register {
        #[command(flatten)]
        new: New,
        /// The id that it gets, in the mode IMPORT.
        #[arg(long, value_name = "NUMBER", conflicts_with_all = ["topic", "dry_run"])]
        id: Option<u32>,
        /// The version that it gets, in the mode IMPORT.
        #[arg(long, value_name = "NUMBER", requires = "id")]
        version: Option<u32>,
        /// Only check whether it is compatible, and change nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// Check whether a schema may follow the versions. Exits with 1 if not.
    Check(New),
    /// Delete all versions, or one of a subject. Their definitions stay, unless the deletion is permanent.
    Delete {
        #[command(flatten)]
        target: Target,
        /// Only this version.
        #[arg(long, value_name = "NUMBER", conflicts_with = "topic")]
        version: Option<u32>,
        /// Remove the definitions, so that records with them cannot be decoded. A subject must be soft-deleted first.
        #[arg(long)]
        permanent: bool,
        /// Show what would be deleted, and change nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// Show or set the compatibility level for new versions. Without a name, for all subjects that have no level of their own.
    Compatibility {
        #[command(flatten)]
        target: Target,
        /// NONE; BACKWARD, FORWARD or FULL, each also with _TRANSITIVE; for a topic ALWAYS_INCOMPATIBLE; or INHERIT.
        #[arg(long, value_name = "LEVEL")]
        set: Option<String>,
    },
    /// Show or set which changes a subject accepts. Without a name, for all subjects that have no mode of their own.
    #[command(mut_arg("topic", |it| it.hide(true)))]
    Mode {
        #[command(flatten)]
        target: Target,
        /// READWRITE, READONLY, READONLY_OVERRIDE, IMPORT or INHERIT.
        #[arg(long, value_name = "MODE")]
        set: Option<String>,
        /// Begin an import although there are schemas.
        #[arg(long, requires = "set")]
        force: bool,
    },
}

#[derive(Args, Debug)]
#[command(mut_args(json_help("Print lines of JSON")))]
pub(crate) struct Target {
    /// A subject of the registry, such as orders-value.
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    subject: Option<String>,
    /// In place of a subject, the Pulsar schema of this topic.
    #[arg(long, value_name = "TOPIC", conflicts_with = "subject", value_parser = crate::values::topic)]
    topic: Option<String>,
    #[command(flatten)]
    request: AdminRequest,
}

#[derive(Args, Debug)]
pub(crate) struct New {
    #[command(flatten)]
    target: Target,
    /// File with the definition, or - for stdin. Pulsar's primitive types need none.
    #[arg(long, value_name = "FILE", required_unless_present_all = ["topic", "kind"])]
    file: Option<PathBuf>,
    /// AVRO, PROTOBUF or JSON; for a topic, any type of Pulsar [default: PROTOBUF for a .proto file, JSON for the type "object",
    /// else that of the latest version, else AVRO].
    #[arg(long = "type", value_name = "TYPE")]
    kind: Option<String>,
    /// A version that the schema refers to by NAME; may be repeated.
    #[arg(long, value_name = "NAME=SUBJECT:VERSION", conflicts_with = "topic", value_parser = reference)]
    reference: Vec<SchemaReference>,
    /// A property of a Pulsar schema; may be repeated [default: those of the latest version].
    #[arg(long, value_name = "KEY=VALUE", conflicts_with = "subject", value_parser = property)]
    property: Vec<(String, String)>,
}

fn reference(text: &str) -> Result<SchemaReference, &'static str> {
    let parse = || {
        let (name, rest) = text.rsplit_once('=')?;
        let (subject, version) = rest.rsplit_once(':')?;
        Some(SchemaReference {
            name: name.to_owned(),
            subject: subject.to_owned(),
            version: version.parse().ok()?,
        })
    };
    parse().ok_or("write it as in money.proto=money:1")
}

fn property(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("write KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Subjects and topics have operations of their own, with the same responses.
enum OwnerName {
    Subject(SubjectName),
    Topic(TopicName),
}

impl Target {
    fn is_named(&self) -> bool {
        self.subject.is_some() || self.topic.is_some()
    }

    fn name(&self) -> String {
        match &self.topic {
            Some(topic) => format!("topic {topic}"),
            None => format!("subject {}", self.subject.as_deref().unwrap_or_default()),
        }
    }

    fn owner(&self) -> Result<OwnerName, Failure> {
        let subject = |subject| Ok(OwnerName::Subject(SubjectName { subject }));
        match (self.subject.as_deref(), &self.topic) {
            // A URL cannot have these as a segment.
            (Some(dots @ ("." | "..")), _) => subject(format!(":.:{dots}")),
            (Some(name), _) => subject(name.to_owned()),
            (_, Some(topic)) => Ok(OwnerName::Topic(TopicName { topic: topic.clone() })),
            _ => Err(Failure::usage("name a subject, or a topic with --topic")),
        }
    }

    fn history(&self) -> Result<schemas::SchemaHistory, Failure> {
        match self.owner()? {
            OwnerName::Subject(name) => self.request.node()?.call(subjects::SHOW_HISTORY, &name),
            OwnerName::Topic(name) => self.request.node()?.call(topics::SHOW_HISTORY, &name),
        }
    }

    /// At least one.
    fn versions(&self, with_deleted: bool) -> Result<Vec<SchemaVersion>, Failure> {
        let mut versions = self.history()?.versions;
        versions.retain(|it| with_deleted || !it.deleted);
        if versions.is_empty() {
            let failure = Failure::failed(format!("{} has no versions", self.name()));
            return Err(failure.hint(
                "`thetis schema list --deleted` shows all subjects and topics that have some",
            ));
        }
        Ok(versions)
    }

    fn print(&self, item: &impl Serialize, text: &str) -> Result<Exit, Failure> {
        output::result(self.request.json, item, &format!("{}\n", text.trim_end()))?;
        Ok(Exit::Done)
    }
}

/// The remedies of the API name parameters, for which this command has flags.
pub(crate) fn with_flags(failure: Failure) -> Failure {
    failure.reworded(|why| {
        why.replace("permanent=true", "--permanent").replace("force=true", "--force")
    })
}

impl New {
    fn for_subject(&self) -> Result<subjects::NewSchema, Failure> {
        let file = self.file.as_deref();
        let is_proto =
            file.and_then(Path::extension).is_some_and(|it| it.eq_ignore_ascii_case("proto"));
        let read = |file: &Path| {
            read(file)
                .map_err(|why| Failure::usage(format!("cannot read {}: {why}", file.display())))
        };
        let text = file.map(read).transpose()?.unwrap_or_default();
        let evident = is_proto.then_some(Format::Protobuf).or_else(|| Format::evident_in(&text));
        let r#type = self.kind.clone().or(evident.map(|it| it.to_string()));
        let references = self.reference.clone();
        Ok(subjects::NewSchema { schema: text, r#type, references, id: None, version: None })
    }

    fn for_topic(&self) -> Result<topics::NewSchema, Failure> {
        let subjects::NewSchema { schema, r#type, .. } = self.for_subject()?;
        let properties = (!self.property.is_empty()).then(|| map_of(self.property.clone()));
        Ok(topics::NewSchema { schema, r#type, properties })
    }
}

fn read(file: &Path) -> io::Result<String> {
    if file != "-" {
        return encoding::read(file);
    }
    let mut bytes = Vec::new();
    let mut input = io::stdin().take(encoding::TEXT_BYTES_MAX + 1);
    input.read_to_end(&mut bytes)?;
    match input.limit() {
        0 => Err(io::Error::other(format!(
            "it has more than {}",
            output::bytes(encoding::TEXT_BYTES_MAX)
        ))),
        _ => encoding::decode(&bytes),
    }
}

/// Runs one of them.
pub(crate) fn run(command: &SchemaCommand) -> Result<Exit, Failure> {
    match command {
        SchemaCommand::List { target, deleted } if target.is_named() => {
            list_versions(target, *deleted)
        }
        SchemaCommand::List { target, deleted } => list(target, *deleted),
        SchemaCommand::Show { target, version } => {
            let version = match version {
                Some(version) => *version,
                None => target.versions(false)?.last().map_or(0, |it| it.version),
            };
            let node = target.request.node()?;
            let detail = match target.owner()? {
                OwnerName::Subject(SubjectName { subject }) => {
                    let too_high = |_| {
                        let why = format!("version is {version}; it must be at most {}", u32::MAX);
                        Failure::new(Exit::Failed, why)
                    };
                    let version = version.try_into().map_err(too_high)?;
                    node.call(subjects::SHOW_VERSION, &SubjectVersion { subject, version })?
                }
                OwnerName::Topic(TopicName { topic }) => {
                    node.call(topics::SHOW_VERSION, &TopicVersion { topic, version })?
                }
            };
            let text =
                if detail.schema.is_empty() { &detail.version.r#type } else { &detail.schema };
            target.print(&detail, &text.replace("\r\n", "\n"))
        }
        SchemaCommand::Check(new) => check(new),
        SchemaCommand::Register { new, dry_run: true, .. } => {
            check(new).inspect(|_| output::end_dry_run(true))
        }
        SchemaCommand::Register { new, id, version, .. } => register(new, *id, *version),
        SchemaCommand::Delete { target, version, permanent, dry_run } => {
            delete(target, *version, *permanent, *dry_run)
        }
        SchemaCommand::Compatibility { target, set } => {
            let change = SubjectChange { compatibility: set.clone(), ..SubjectChange::default() };
            let settings = settings(target, change)?;
            target.print(&settings, &settings.compatibility)
        }
        SchemaCommand::Mode { target: Target { topic: Some(_), .. }, .. } => {
            Err(Failure::usage("only subjects have a mode")
                .hint("the compatibility ALWAYS_INCOMPATIBLE freezes a topic's schema"))
        }
        SchemaCommand::Mode { target, set, force } => {
            let change = SubjectChange { compatibility: None, mode: set.clone(), force: *force };
            let settings = settings(target, change)?;
            target.print(&settings, settings.mode.as_deref().unwrap_or_default())
        }
    }
}

fn list(target: &Target, deleted: bool) -> Result<Exit, Failure> {
    let filter = ListSchemas { deleted, ..ListSchemas::default() };
    let all = target.request.node()?.list(schemas::LIST_SCHEMAS, &filter)?;
    let table = table! { for it in &all;
        "NAME" => it.name,
        "KIND" => output::word(it.kind),
        "VERSIONS" => it.versions,
        "LATEST" => it.latest.version,
        "ID" => it.latest.id,
        "TYPE" => it.latest.r#type,
    };
    output::list(target.request.json, &all, &table)?;
    Ok(Exit::Done)
}

fn list_versions(target: &Target, deleted: bool) -> Result<Exit, Failure> {
    let all = target.versions(deleted)?;
    let table = table! { for it in &all;
        "VERSION" => it.version,
        "ID" => it.id,
        "TYPE" => it.r#type,
        "REGISTERED" => output::time(it.registered_ms),
        "STATE" => if it.deleted { "deleted" } else { "live" },
    };
    output::list(target.request.json, &all, &table)?;
    Ok(Exit::Done)
}

fn register(new: &New, id: Option<u32>, version: Option<u32>) -> Result<Exit, Failure> {
    let node = new.target.request.node()?;
    let added = match new.target.owner()? {
        OwnerName::Subject(name) => {
            let schema = subjects::NewSchema { id, version, ..new.for_subject()? };
            node.call_with(subjects::REGISTER_SCHEMA, &name, &schema)
        }
        OwnerName::Topic(name) => node.call_with(topics::REGISTER_SCHEMA, &name, &new.for_topic()?),
    }?;
    let id = added.id.map(|id| format!(", with id {id}")).unwrap_or_default();
    new.target.print(
        &added,
        &format!("the schema is version {} of {}{id}", added.version, new.target.name()),
    )
}

fn check(new: &New) -> Result<Exit, Failure> {
    let node = new.target.request.node()?;
    let found = match new.target.owner()? {
        OwnerName::Subject(it) => node.call_with(subjects::CHECK_SCHEMA, &it, &new.for_subject()?),
        OwnerName::Topic(it) => node.call_with(topics::CHECK_SCHEMA, &it, &new.for_topic()?),
    }?;
    let text = match found.version {
        Some(version) => format!("compatible: it is version {version} already"),
        None if found.compatible => "compatible".to_owned(),
        None => format!("incompatible:\n  {}", found.reasons.join("\n  ")),
    };
    new.target.print(&found, &text)?;
    Ok(if found.compatible { Exit::Done } else { Exit::Failed })
}

fn delete(
    target: &Target,
    version: Option<u32>,
    permanent: bool,
    dry_run: bool,
) -> Result<Exit, Failure> {
    let node = target.request.node()?;
    let deleted = match target.owner()? {
        OwnerName::Subject(SubjectName { subject }) => {
            let which = DeleteSubject { subject, version, permanent, dry_run };
            node.call(subjects::DELETE_VERSIONS, &which)?
        }
        OwnerName::Topic(TopicName { topic }) => {
            node.call(topics::DELETE_VERSIONS, &DeleteSchema { topic, permanent, dry_run })?
        }
    };
    if target.request.json {
        output::json([deleted])?;
    } else {
        let numbers = Vec::from_iter(deleted.versions.iter().map(u64::to_string));
        let count = output::counted(numbers.len(), "schema version");
        let how = if permanent { "permanently" } else { "softly" };
        output::deleted(
            dry_run,
            &format!("{count} of {} {how}: {}", target.name(), numbers.join(", ")),
        )?;
    }
    output::end_dry_run(dry_run);
    Ok(Exit::Done)
}

/// Shows the settings, after the `change` if that sets any.
fn settings(target: &Target, change: SubjectChange) -> Result<SchemaSettings, Failure> {
    let is_change = change.compatibility.is_some() || change.mode.is_some();
    if target.is_named() && !is_change {
        return Ok(target.history()?.settings);
    }
    let node = target.request.node()?;
    match target.owner().ok() {
        None if is_change => node.call_with(subjects::CHANGE_DEFAULTS, &NoParams {}, &change),
        None => node.call(subjects::SHOW_DEFAULTS, &NoParams {}),
        Some(OwnerName::Subject(name)) => node.call_with(subjects::CHANGE_SETTINGS, &name, &change),
        Some(OwnerName::Topic(name)) => {
            let compatibility = change.compatibility.unwrap_or_default();
            node.call_with(topics::CHANGE_SETTINGS, &name, &StrategyChange { compatibility })
        }
    }
}
