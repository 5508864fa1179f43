//! `thetis topic alter`. Owns how typed settings reach the server, and what the user is told about the records that a
//! change costs.

use std::collections::BTreeMap;

use clap::Args;
use thetis::SystemClock;
use thetis_catalog::ConfigKey;
use thetis_catalog::config::{CLEANUP_POLICY, KEYS, PROTECTED, RETENTION_BYTES, RETENTION_MS};
use thetis_node::config::value::{ByteSize, Value as _};
use thetis_types::clock::Clock as _;
use thetis_types::map_of;
use thetis_types::quantity::bare;
use thetis_types::spelling::nearest;

use super::{Changed, name_and_value};
use crate::exit::Failure;
use crate::output;
use crate::request::KafkaRequest;
use crate::values::positive;
use thetis_link::client::{Client, SettingChange, Start, Topic};

/// Values by the names of settings.
type Settings = BTreeMap<String, String>;

/// Arguments of `thetis topic alter`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  thetis topic alter orders --set retention.ms=1h --unset max.message.bytes
  thetis topic alter orders --set retention.bytes=10GiB --dry-run
  thetis topic alter orders -p 12")]
pub(crate) struct AlterArgs {
    /// Name of the topic.
    #[arg(value_parser = crate::values::topic)]
    name: String,
    /// A setting by its Kafka name and its new value; repeatable.
    #[arg(long, value_name = "NAME=VALUE", value_parser = name_and_value)]
    #[arg(required_unless_present_any = ["unset", "partitions"])]
    set: Vec<(String, String)>,
    /// A setting that shall follow the server's default again; repeatable.
    #[arg(long, value_name = "NAME")]
    unset: Vec<String>,
    /// Add partitions until there are this many. Records with a key may go to another partition
    /// from then on.
    #[arg(long, short, value_name = "COUNT", value_parser = positive::<i32>)]
    partitions: Option<i32>,
    /// Show what would be changed and deleted, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    request: KafkaRequest,
}

pub(super) fn run(args: &AlterArgs) -> Result<(), Failure> {
    let set = in_kafkas_form(&args.set)?;
    let mut client = args.request.connect()?;
    let topic = client.topic(&args.name, false)?;
    // A user may add partitions without the right to read settings.
    let has_settings = !set.is_empty() || !args.unset.is_empty();
    let before =
        if has_settings { client.topic_configs(&args.name, true)? } else { Settings::new() };
    let changes = changes(set, &args.unset, &before)?;
    // Two requests: settings that would be refused must not leave partitions behind.
    if has_settings {
        client.alter_topic(&args.name, &changes, true)?;
    }
    // Before the change, after which retention may have deleted what is to be counted.
    let effects = effects(&mut client, &topic, &before, &changes)?;
    if let Some(count) = args.partitions {
        client.add_partitions(&args.name, count, args.dry_run)?;
    }
    if has_settings && !args.dry_run {
        client.alter_topic(&args.name, &changes, false)?;
    }
    if args.request.json {
        output::json([Changed {
            topic: &args.name,
            change: "altered",
            partitions: args.partitions,
            settings: map_of(changes.iter().map(|it| (&*it.name, it.value.as_deref()))),
            records: None,
            restorable_until_ms: None,
            dry_run: args.dry_run,
        }])?;
        effects.iter().for_each(|effect| output::note(effect));
        return Ok(());
    }
    let verb = if args.dry_run { "would alter" } else { "altered" };
    output::line(&format!("{verb} {}", args.name))?;
    let partitions =
        args.partitions.map(|count| format!("partitions: {} -> {count}", topic.partitions.len()));
    for effect in partitions.iter().chain(&effects) {
        output::line(&format!("  {effect}"))?;
    }
    output::end_dry_run(args.dry_run);
    Ok(())
}

/// The values of `--set` as the server takes them. A name that is unknown here is left to the server.
pub(crate) fn in_kafkas_form(typed: &[(String, String)]) -> Result<Settings, Failure> {
    let mut settings = Settings::new();
    for (name, typed) in typed {
        let value =
            ConfigKey::find(name).map_or_else(|| Ok(typed.clone()), |it| it.kafka_form(typed));
        let refusal = |why: String| Failure::failed(format!("{name}: {why}"));
        let value = value.map_err(|error| match typed.contains('=') {
            true => refusal(error.to_string()).hint("give each setting a --set of its own"),
            false => refusal(error.to_string()),
        })?;
        if let Some(doubt) = doubt(name, bare(typed)) {
            output::warn(doubt);
        }
        if settings.insert(name.clone(), value.clone()).is_some_and(|other| other != value) {
            return Err(refusal("--set gives it two values; keep one".to_owned()));
        }
    }
    Ok(settings)
}

/// A warning for a bare number that keeps almost nothing. It is not refused: scripts empty topics that way.
pub(crate) fn doubt(name: &str, typed: &str) -> Option<String> {
    const MINUTE_MS: u64 = 60_000;
    match (name, typed.parse::<u64>().ok()?) {
        (RETENTION_MS | RETENTION_BYTES, 0) => {
            Some(format!("{name}=0 keeps no records; for no limit write {name}=forever"))
        }
        (RETENTION_MS, ms @ ..MINUTE_MS) => Some(format!(
            "{name}={ms} means {ms} milliseconds; for another unit write it, as in {ms}d"
        )),
        _ => None,
    }
}

/// All changes. Servers take back a setting that does not exist without a word, so its name is checked here.
fn changes(
    set: Settings,
    unset: &[String],
    known: &Settings,
) -> Result<Vec<SettingChange>, Failure> {
    let mut changes = map_of(set.into_iter().map(|(name, it)| (name, Some(it))));
    let names = || known.keys().map(String::as_str).chain(KEYS.iter().map(|key| key.name));
    for name in unset.iter().flat_map(|list| list.split(',')).map(bare) {
        if !names().any(|it| it == name) {
            let hint = match nearest(&name.to_ascii_lowercase(), names()) {
                Some(meant) => format!("did you mean {meant}?"),
                None => "`thetis topic describe NAME --all` lists all".to_owned(),
            };
            return Err(Failure::failed(format!("a topic has no setting {name:?}")).hint(hint));
        }
        if changes.insert(name.to_owned(), None).flatten().is_some() {
            let why = format!("{name} is named by --set and by --unset; keep one");
            return Err(Failure::failed(why));
        }
    }
    Ok(changes.into_iter().map(|(name, value)| SettingChange { name, value }).collect())
}

/// A line for each change, and for each way in which it deletes records.
fn effects(
    client: &mut Client,
    topic: &Topic,
    before: &Settings,
    changes: &[SettingChange],
) -> Result<Vec<String>, Failure> {
    let unsets = changes.iter().any(|change| change.value.is_none());
    let defaults = if unsets { client.topic_defaults(&topic.name)? } else { Settings::new() };
    let mut after = before.clone();
    let mut lines = Vec::new();
    for SettingChange { name, value } in changes {
        let show =
            |value: Option<&String>| value.map_or("the default".to_owned(), |it| shown(name, it));
        let value = value.as_ref().or_else(|| defaults.get(name));
        lines.push(format!("{name}: {} -> {}", show(before.get(name)), show(value)));
        after.extend(value.map(|value| (name.clone(), value.clone())));
    }
    let tighter =
        |name| limit(&after, name).filter(|new| limit(before, name).is_none_or(|old| *new < old));
    if let Some(age_ms) = tighter(RETENTION_MS) {
        let cut_ms = SystemClock::default().wall_ms().saturating_sub(age_ms).max(0);
        // A topic that cannot be read, perhaps on a full disk, can still be given a shorter retention.
        let positions = client.positions(topic, &topic.indexes(), Start::Time(cut_ms)).ok();
        let old = positions.map(|all| all.values().map(|it| it.next - it.start).sum::<i64>());
        let old = old.map(|old| format!(": up to {} at once", output::counted(old, "record")));
        let time = output::time(cut_ms);
        lines.push(format!(
            "retention deletes what is older than {time}{}",
            old.unwrap_or_default()
        ));
    }
    if let Some(bytes) = tighter(RETENTION_BYTES) {
        let bytes = output::bytes(bytes.unsigned_abs());
        lines.push(format!("retention deletes all but the last {bytes} of each partition"));
    }
    let is_protected = |it: &Settings| it.get(PROTECTED).is_some_and(|it| it == "true");
    if is_protected(before) && !is_protected(&after) {
        lines.push(
            "a default or a policy that was shortened during the protection deletes records at once; \
             to keep them, first set retention.ms and retention.bytes on the topic"
                .to_owned(),
        );
    }
    if cleans_by(&after, "compact") && !cleans_by(before, "compact") {
        lines.push("compaction deletes all but the last record of each key".to_owned());
    }
    Ok(lines)
}

fn cleans_by(settings: &Settings, policy: &str) -> bool {
    settings.get(CLEANUP_POLICY).is_some_and(|policies| policies.contains(policy))
}

/// A limit of retention, if it is in force.
fn limit(settings: &Settings, name: &str) -> Option<i64> {
    let limit = settings.get(name)?.parse().ok();
    limit.filter(|limit| *limit >= 0 && cleans_by(settings, "delete"))
}

/// A value in Kafka's form, and what that is in units for people.
pub(super) fn shown(name: &str, value: &str) -> String {
    let for_people = match (ConfigKey::find(name), value.parse::<u64>()) {
        (Some(key), Ok(ms)) if key.is_duration() => output::duration(ms),
        (Some(key), Ok(bytes)) if key.is_size() => ByteSize(bytes).show(),
        _ if value == "-1" && [RETENTION_MS, RETENTION_BYTES].contains(&name) => {
            "no limit".to_owned()
        }
        _ => return value.to_owned(),
    };
    format!("{value} ({for_people})")
}
