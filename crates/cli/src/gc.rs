//! `thetis gc`: a round of reclaiming space, or what keeps it. Asks a running node, or opens the directory
//! of one that does not run. Owns the printing; what may go is decided in the crates beneath.

use clap::Args;
use thetis::SystemClock;
use thetis_admin::api::disk::{LIST_TOPIC_SPACE, TopicSpace};
use thetis_admin::api::{NoParams, Paging};
use thetis_admin::operations::space::{RECLAIM_SPACE, SHOW_SPACE};
use thetis_admin::{Candidate, DEFAULT_ADDRESS, Hold, Reclaimed, Space};
use thetis_node::storage::Storage;
use thetis_types::clock::Clock;

use crate::admin::{AdminArgs, Node};
use crate::data::DataArgs;
use crate::exit::Failure;
use crate::output::{self, Table};

/// Topics that a dry run shows.
const TOPICS_SHOWN_MAX: usize = 50;

/// Arguments of `thetis gc`.
#[derive(Args, Debug)]
#[command(after_help = "\
A node does this by itself, every maintenance.interval. Nothing is deleted that a topic, a reader or \
a grace period still needs. --dry-run deletes nothing. It shows what keeps the space of each topic in \
the whole cluster, and then the files and objects of the shards that one node leads.
With --data it opens the directory of a stopped node. Otherwise it asks the node at the admin \
address, if one is named or configured.")]
pub(crate) struct GcArgs {
    /// Only show what could be reclaimed, and what holds the rest.
    #[arg(long)]
    dry_run: bool,
    /// Print JSON: a line for each file and object, or one for the round.
    #[arg(long)]
    json: bool,
    /// Object store of a stopped node, with credentials as for `serve` [default: objects.url].
    #[arg(long, value_name = "URL")]
    objects: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    data: DataArgs,
}

/// What the command acts on.
enum GcTarget {
    Node(Node),
    Directory(Storage),
}

impl GcTarget {
    fn find(args: &GcArgs) -> Result<GcTarget, Failure> {
        if !args.data.is_named()
            && let Some(node) = args.admin.known()?
        {
            output::note(&format!("asking the node at {node}"));
            return Ok(GcTarget::Node(node));
        }
        let settings = args.data.existing(&args.objects)?;
        output::note(&format!("opening {}", settings.data_dir.display()));
        let storage = Storage::open_directory(&settings).inspect_err(|_| {
            output::note(&format!(
                "to ask a running node instead: thetis gc --admin {DEFAULT_ADDRESS}"
            ));
        });
        Ok(GcTarget::Directory(storage?))
    }

    fn space(&self) -> Result<Space, Failure> {
        match self {
            GcTarget::Node(node) => node.call(SHOW_SPACE, &NoParams {}),
            GcTarget::Directory(storage) => {
                thetis_admin::space(storage.catalog()).map_err(Failure::failed)
            }
        }
    }

    fn reclaim(&self) -> Result<Reclaimed, Failure> {
        match self {
            GcTarget::Node(node) => node.call(RECLAIM_SPACE, &NoParams {}),
            GcTarget::Directory(storage) => storage.reclaim().map_err(Failure::failed),
        }
    }

    fn close(self) -> Result<(), Failure> {
        match self {
            GcTarget::Node(_) => Ok(()),
            GcTarget::Directory(storage) => storage.close().map_err(Failure::failed),
        }
    }
}

/// Reclaims space, or shows what keeps it.
pub(crate) fn run(args: &GcArgs) -> Result<(), Failure> {
    let target = GcTarget::find(args)?;
    if args.dry_run {
        let space = target.space()?;
        if let (GcTarget::Node(node), false) = (&target, args.json) {
            tell_of_topics(node)?;
        }
        match args.json {
            true => output::json(&space.candidates)?,
            false => output::text(&told(&space, SystemClock::default().wall_ms()))?,
        }
    } else {
        let given = target.reclaim()?;
        let Reclaimed { trimmed, files, bytes, .. } = given;
        let bytes = output::bytes(bytes);
        let text = format!(
            "{files} files and objects deleted, {bytes}; retention trimmed {trimmed} partitions\n"
        );
        output::result(args.json, &given, &text)?;
        if let Some(why) = given.skipped {
            target.close()?;
            return Err(Failure::failed(format!("some work was skipped: {why}")));
        }
    }
    target.close()
}

/// The API may need a login where the list of files needs none, and a node of 0.3.0 lacks the route.
fn tell_of_topics(node: &Node) -> Result<(), Failure> {
    match node.list(LIST_TOPIC_SPACE, &Paging::default()) {
        Ok(topics) => output::text(&topics_told(&topics))?,
        Err(it) => {
            output::note(&format!("the topics of the cluster are not shown: {}", it.into_message()))
        }
    }
    Ok(output::text("Files and objects of the shards that this node leads:\n")?)
}

fn topics_told(topics: &[TopicSpace]) -> String {
    let mut table = Table::new(&["TOPIC", "ON DISK", "RETENTION", "HELD", "BY"]);
    for it in topics.iter().take(TOPICS_SHOWN_MAX) {
        let age = it.retention_ms.map(|ms| output::span(ms.cast_signed()));
        let limits = Vec::from_iter(age.into_iter().chain(it.retention_bytes.map(output::bytes)));
        let retention = if limits.is_empty() { "forever".to_owned() } else { limits.join(", ") };
        let mut first = [it.topic.clone(), output::bytes(it.disk_bytes), retention];
        let holds = it.holds.iter().map(|hold| {
            let place = hold.partition.map(|index| format!("{}/{index}: ", it.topic));
            [output::bytes(hold.bytes), place.unwrap_or_default() + &hold.message]
        });
        let more = (it.holds_omitted > 0).then(|| format!("{} smaller holds", it.holds_omitted));
        let none = it.holds.is_empty().then(|| "nothing".to_owned());
        for [held, by] in holds.chain(more.or(none).map(|by| [String::new(), by])) {
            let [topic, on_disk, retention] = std::mem::take(&mut first);
            table.row([topic, on_disk, retention, held, by]);
        }
    }
    let more = match topics.len().saturating_sub(TOPICS_SHOWN_MAX) {
        0 => String::new(),
        more => format!("and {more} topics with less that is held or on disk\n"),
    };
    format!("Topics of the whole cluster; each replica takes this much:\n{}{more}\n", table.text())
}

fn told(space: &Space, now_ms: i64) -> String {
    let table = table! { for it in &space.candidates;
        "ENGINE" => it.engine,
        "BYTES" => output::bytes(it.bytes),
        "LIVE" => output::bytes(it.live_bytes),
        "SHARD" => it.shard,
        "PLACE" => it.place,
        "HELD BY" => holds(it, now_ms),
    };
    let mut text = table.text();
    match space.omitted {
        0 if space.is_cut => text.push_str("... and more\n"),
        0 => {}
        more => text += &format!("... and {more} more, with fewer deleted records\n"),
    }
    for hold in &space.tables {
        let (topic, partition, bytes) = (&hold.topic, hold.partition, output::bytes(hold.bytes));
        text += &format!("{bytes} of {topic}/{partition} are held for its table\n");
    }
    text
}

fn holds(candidate: &Candidate, now_ms: i64) -> String {
    let mut holds: Vec<String> = candidate.holds.iter().map(|it| hold(it, now_ms)).collect();
    match candidate.more_logs {
        0 => {}
        more => holds.push(format!("{more} more logs")),
    }
    if holds.is_empty() {
        return "nothing: it will be deleted in one of the next rounds".to_owned();
    }
    holds.join(", ")
}

fn hold(hold: &Hold, now_ms: i64) -> String {
    match hold {
        Hold::Log { topic: Some(topic), partition: Some(partition), bytes, .. } => {
            format!("{topic}/{partition} ({})", output::bytes(*bytes))
        }
        Hold::Log { purpose: Some(purpose), bytes, .. } => {
            format!("the server's {purpose} ({})", output::bytes(*bytes))
        }
        Hold::Log { log, bytes, .. } => format!("log {log} ({})", output::bytes(*bytes)),
        Hold::Readers { count } => format!("{count} readers"),
        Hold::Until { ms } => format!("a grace period of {} more", output::span(ms - now_ms)),
        Hold::Open => "it is still written to".to_owned(),
        Hold::Damage => "damage, kept as evidence".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_hold_is_named() {
        let log = |topic: Option<&str>, partition| {
            let topic = topic.map(str::to_owned);
            Hold::Log { log: 7, topic, partition, purpose: None, bytes: 2048 }
        };
        let mut candidate = Candidate {
            shard: 0,
            engine: "object".to_owned(),
            place: "log/1/2.tho".to_owned(),
            bytes: 4 << 20,
            live_bytes: 4096,
            holds: vec![
                Hold::Readers { count: 2 },
                Hold::Until { ms: 600_000 },
                log(Some("orders"), Some(3)),
                log(None, None),
            ],
            more_logs: 1,
        };
        assert_eq!(
            holds(&candidate, 0),
            "2 readers, a grace period of 10m more, orders/3 (2.0 KiB), log 7 (2.0 KiB), 1 more logs"
        );
        (candidate.holds, candidate.more_logs) = (Vec::new(), 0);
        let space =
            Space { candidates: vec![candidate], is_cut: true, omitted: 0, tables: Vec::new() };
        assert!(told(&space, 0).ends_with("deleted in one of the next rounds\n... and more\n"));
    }
}
