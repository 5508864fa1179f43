//! `thetis verify`: reads every byte of a journal, the metadata, and the objects and ledgers that it names,
//! and says what is wrong. Owns the progress bar and the words; what is right and wrong is decided in
//! the crates beneath.

pub(crate) mod ledgers;
mod running;

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use thetis::SystemClock;
use thetis_journal::OsDisk;
use thetis_journal::verify::{Finding, FindingKind, Progress, Report};
use thetis_meta::{EMBEDDED_FILE, EmbeddedStore, MetaError, MetaStore, Refusal};
use thetis_node::config::settings::Settings;
use thetis_node::storage::{JOURNAL, journal_of};
use thetis_types::clock::Clock;
use thetis_types::{ErrorKind, ShardId};
use thetis_wal::object::verify as objects;

use crate::admin::AdminArgs;
use crate::data::{DataArgs, shards};
use crate::exit::{Exit, Failure};
use crate::output;

/// Arguments of `thetis verify`.
#[derive(Args, Debug)]
#[command(after_help = "\
Changes nothing and takes no lock. While the node runs, the end of the newest file may look \
torn. Exits with 3 when something is damaged or missing; a torn tail alone is what a crash \
leaves, and no damage.
If the node has an object store or BookKeeper, its objects and ledgers are read too; the node must be stopped for that.
With --admin, the running node reads its journal files, ledgers and objects itself. In a \
cluster every node does, one after the other; it also reads its metadata and its Raft log, and \
repairs what is damaged from the others. Exits with 3 when damage remains, and with 1 when a \
node could not be asked.
Without --admin, the metadata and the Raft log are read only if the node is stopped.")]
pub(crate) struct VerifyArgs {
    /// Print each finding, then a summary, as lines of JSON.
    #[arg(long)]
    json: bool,
    /// Object store of the node, with credentials as for `serve` [default: objects.url].
    #[arg(long, value_name = "URL", conflicts_with = "admin")]
    objects: Option<String>,
    /// BookKeeper of the node [default: bookkeeper.url].
    #[arg(long, value_name = "URL", conflicts_with = "admin")]
    bookkeeper: Option<String>,
    #[command(flatten)]
    data: DataArgs,
    #[command(flatten)]
    admin: AdminArgs,
}

/// A line under `--json`: findings first, one summary last. Fields are only added.
#[derive(Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Line<'a> {
    Finding {
        kind: &'a str,
        #[serde(skip_serializing_if = "str::is_empty")]
        file: &'a str,
        at: u64,
        bytes: u64,
        stream: Option<u64>,
        start: Option<u64>,
        end: Option<u64>,
        why: &'a str,
    },
    Summary {
        sound: bool,
        files: usize,
        bytes: u64,
        frames: u64,
        entries: u64,
        streams: usize,
        findings: usize,
        /// None when no object was asked for.
        #[serde(skip_serializing_if = "Option::is_none")]
        objects: Option<Objects>,
        /// Entries in ledgers. None when no ledger was read.
        #[serde(skip_serializing_if = "Option::is_none")]
        ledger_entries: Option<u64>,
    },
}

/// What was read of objects.
#[derive(Serialize)]
struct Objects {
    logs: usize,
    slices: usize,
    bytes: u64,
    entries: u64,
}

/// Verifies a data directory, or running nodes.
pub(crate) fn run(args: &VerifyArgs) -> Result<Exit, Failure> {
    if args.admin.is_named() {
        if args.data.is_named() {
            return Err(Failure::usage("--data and --admin cannot be used together")
                .hint("name a directory with --data, or a running node with --admin"));
        }
        return running::run(&args.admin.node()?, args.json);
    }
    let mut report = verify_journals(&args.data.existing(&None)?.data_dir)?;
    let settings = args.data.settings_with(&args.objects, &args.bookkeeper)?;
    let member = verify_member(&settings.data_dir)?;
    let is_metadata_damaged = member.iter().any(|finding| finding.file == EMBEDDED_FILE);
    report.findings.extend(member);
    let objects = match look_at_metadata(&settings) {
        _ if is_metadata_damaged => Ok(None),
        Some(Err(error)) if error.kind() == ErrorKind::Corrupt => {
            report.findings.push(whole_file(&settings.data_dir, EMBEDDED_FILE, error.to_string()));
            Ok(None)
        }
        meta => verify_objects(&settings, meta),
    };
    let read = objects.as_ref().ok().and_then(Option::as_ref);
    report.findings.extend(read.iter().flat_map(|read| read.findings.iter().cloned()));
    let ledgers = if is_metadata_damaged {
        Ok(None)
    } else {
        verify_own_ledgers(&settings, args.bookkeeper.is_some())
    };
    let in_ledgers = ledgers.as_ref().ok().and_then(Option::as_ref);
    report.findings.extend(in_ledgers.iter().flat_map(|it| it.findings.iter().cloned()));
    if args.json {
        output::json(report.findings.iter().map(line).chain([summary(&report, read, in_ledgers)]))?;
    } else {
        output::text(
            &(text(&report, read) + &in_ledgers.map(ledgers::ledgers_line).unwrap_or_default()),
        )?;
    }
    // No finding: a journal may have been copied alone, to be verified elsewhere.
    if !settings.data_dir.join("member.id").exists()
        && let Err(error) = thetis::check_complete(&settings.data_dir, thetis::Opener::Command)
    {
        output::warn(format!("a node would not start in this directory: {error}"));
    }
    // Told after what was found of the journal.
    objects?;
    ledgers?;
    Ok(if report.is_sound() { Exit::Done } else { Exit::Damaged })
}

/// Reads the journal of each shard that the directory has a replica of.
fn verify_journals(data: &Path) -> Result<Report, Failure> {
    let mut shards = shards(data)?;
    if shards.is_empty() {
        shards.push(ShardId(0));
    }
    let mut total = Report::default();
    for name in shards.into_iter().map(journal_of) {
        let path = data.join(&name);
        let unopened = |error| Failure::on_path("open", &path, &error);
        let disk = OsDisk::existing(&path).map_err(unopened)?;
        let bar = bar();
        let report = thetis_journal::verify::verify(&disk, |progress| advance(&bar, progress));
        bar.finish_and_clear();
        let mut report = report.map_err(Failure::failed)?;
        for file in thetis_journal::missing_files(&disk).map_err(unopened)? {
            report.findings.push(whole_file(&path, &file, "it is missing".to_owned()));
        }
        for file in thetis_journal::foreign_files(&disk).map_err(unopened)? {
            report.findings.push(whole_file(&path, &file, "it is another store's".to_owned()));
        }
        let replica = thetis_cluster::verify_replica(&disk);
        for (file, why) in replica.map_err(unopened)? {
            report.findings.push(whole_file(&path, &file, why));
        }
        add_report(&mut total, report, (name != JOURNAL).then_some(name.as_str()));
    }
    Ok(total)
}

/// The files of `report` are named as if they were in `directory`.
fn add_report(total: &mut Report, report: Report, directory: Option<&str>) {
    total.files += report.files;
    total.bytes += report.bytes;
    total.frames += report.frames;
    total.entries += report.entries;
    total.streams.extend(report.streams);
    for mut finding in report.findings {
        if let Some(directory) = directory.filter(|_| !finding.file.is_empty()) {
            finding.file = format!("{directory}/{}", finding.file);
        }
        total.findings.push(finding);
    }
}

/// Reads the ledgers of the directory's shards, if its metadata names any. `is_asked` says that the command names BookKeeper.
fn verify_own_ledgers(settings: &Settings, is_asked: bool) -> Result<Option<Report>, Failure> {
    let meta: Arc<dyn MetaStore> = match look_at_metadata(settings)
        .filter(|_| settings.metadata_url.is_none())
    {
        Some(Ok(meta)) => Arc::new(meta),
        _ if is_asked => {
            let why = "ledgers were not verified: the directory's metadata is in use, or is kept elsewhere";
            return Err(Failure::failed(why).hint("ask the running node with --admin HOST:PORT"));
        }
        _ => return Ok(None),
    };
    let mut shards = shards(&settings.data_dir)?;
    shards.extend(shards.is_empty().then_some(ShardId(0)));
    let shards = ledgers::shards_with_ledgers(&meta, &shards)?;
    match &settings.bookkeeper_url {
        _ if shards.is_empty() => Ok(None),
        Some(url) => ledgers::verify_ledgers(url, &meta, &shards).map(Some),
        None => {
            output::warn("the directory's ledgers were not verified; name their cluster with --bookkeeper URL".to_owned());
            Ok(None)
        }
    }
}

/// Checks the files of the cluster's metadata, if the directory has them and the node is stopped.
fn verify_member(data: &Path) -> Result<Vec<Finding>, Failure> {
    match thetis_raft::verify(data) {
        Ok(found) => Ok(found.into_iter().map(|it| whole_file(data, it.file, it.why)).collect()),
        Err(MetaError::Refused(Refusal::InUse { .. })) => Ok(Vec::new()),
        Err(error) => {
            let why = format!("the cluster's metadata was not verified: {error}");
            Err(Failure::failed(why))
        }
    }
}

/// Opens the metadata, if there is any, which verifies all of it.
pub(crate) fn look_at_metadata(settings: &Settings) -> Option<Result<EmbeddedStore, MetaError>> {
    let clock = Arc::new(SystemClock::default());
    let exists = settings.data_dir.join(EMBEDDED_FILE).exists();
    exists.then(|| EmbeddedStore::look(&settings.data_dir, clock))
}

/// A finding about all of a file in `directory`.
fn whole_file(directory: &Path, file: &str, why: String) -> Finding {
    let bytes = std::fs::metadata(directory.join(file)).map_or(0, |found| found.len());
    Finding::whole(file.to_owned(), bytes, why)
}

/// Reads what metadata names of the object store, where there is one.
pub(crate) fn verify_objects(
    settings: &Settings,
    meta: Option<Result<EmbeddedStore, MetaError>>,
) -> Result<Option<objects::Report>, Failure> {
    let failed =
        |error: &dyn Display| Failure::failed(format!("objects were not verified: {error}"));
    let url = settings.objects_url.0.as_ref();
    let meta = match meta {
        None => return Ok(None),
        Some(Ok(meta)) => meta,
        // A running node; without an object store there is nothing that it keeps from us.
        Some(Err(_)) if url.is_none() => return Ok(None),
        Some(Err(error)) => return Err(failed(&error).hint("stop the node first")),
    };
    let Some(url) = url else {
        return match objects::logs(&meta).map_err(|error| failed(&error))? {
            0 => Ok(None),
            _ => Err(failed(&"the directory has records in an object store that is not named")
                .hint("name it with --objects URL, as for `thetis serve`")),
        };
    };
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
    let store = thetis_object::open(url, &thetis_object::Settings::default(), &clock);
    let store = store.map_err(|error| failed(&error))?;
    let bar = bar();
    let report = objects::verify(store, &meta, |report, logs| {
        advance(&bar, Progress { files: report.logs, files_total: logs, bytes: report.bytes });
    });
    bar.finish_and_clear();
    report.map(Some).map_err(|error| failed(&error))
}

/// A bar on stderr; hidden when nobody looks.
pub(crate) fn bar() -> ProgressBar {
    let style = ProgressStyle::with_template("verifying {bar:32} {pos}/{len}  {msg}")
        .expect("the template is a constant that the tests draw");
    ProgressBar::new(0).with_style(style)
}

fn advance(bar: &ProgressBar, progress: Progress) {
    bar.set_length(progress.files_total.try_into().unwrap_or(u64::MAX));
    bar.set_position(progress.files.try_into().unwrap_or(u64::MAX));
    bar.set_message(output::bytes(progress.bytes));
}

fn kind_name(kind: FindingKind) -> &'static str {
    match kind {
        FindingKind::Damage => "damage",
        FindingKind::Torn => "torn",
        FindingKind::Index => "index",
        FindingKind::Gap => "gap",
        FindingKind::Order => "order",
    }
}

fn line(finding: &Finding) -> Line<'_> {
    Line::Finding {
        kind: kind_name(finding.kind),
        file: &finding.file,
        at: finding.at,
        bytes: finding.len,
        stream: finding.stream.map(|stream| stream.0),
        start: finding.range.map(|range| range.start.0),
        end: finding.range.map(|range| range.end.0),
        why: &finding.why,
    }
}

fn summary(
    report: &Report,
    objects: Option<&objects::Report>,
    ledgers: Option<&Report>,
) -> Line<'static> {
    Line::Summary {
        sound: report.is_sound(),
        files: report.files,
        bytes: report.bytes,
        frames: report.frames,
        entries: report.entries,
        streams: report.streams.len(),
        findings: report.findings.len(),
        objects: objects.map(|read| Objects {
            logs: read.logs,
            slices: read.slices,
            bytes: read.bytes,
            entries: read.entries,
        }),
        ledger_entries: ledgers.map(|it| it.entries),
    }
}

/// The findings as a table; nothing when there are none.
pub(crate) fn findings(findings: &[Finding]) -> String {
    if findings.is_empty() {
        return String::new();
    }
    let table = table! { for it in findings;
        "FINDING" => kind_name(it.kind),
        "FILE" => (!it.file.is_empty()).then_some(&it.file),
        "BYTE" => (!it.file.is_empty()).then_some(it.at),
        "LENGTH" => (!it.file.is_empty()).then_some(it.len),
        "STREAM" => it.stream,
        "OFFSETS" => it.range,
        "WHY" => it.why,
    };
    table.text() + "\n"
}

/// The findings, then a line on the whole, and one on objects.
fn text(report: &Report, objects: Option<&objects::Report>) -> String {
    let mut text = findings(&report.findings);
    let verdict = if report.is_sound() { "sound" } else { "DAMAGED" };
    text.push_str(&format!(
        "{verdict}: {} files, {}, {} entries of {} streams, {} findings\n",
        report.files,
        output::bytes(report.bytes),
        report.entries,
        report.streams.len(),
        report.findings.len(),
    ));
    if let Some(read) = objects {
        text.push_str(&format!(
            "objects: {} slices, {}, {} entries of {} logs\n",
            read.slices,
            output::bytes(read.bytes),
            read.entries,
            read.logs,
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use thetis_types::{Offset, OffsetRange, StreamId};

    use super::*;

    fn report(kind: FindingKind) -> Report {
        let finding = Finding {
            kind,
            file: "j".to_owned(),
            at: 4096,
            len: 64,
            stream: Some(StreamId(7)),
            range: Some(OffsetRange::at(Offset(3), 2)),
            why: "checksum".to_owned(),
        };
        Report { files: 1, bytes: 1 << 20, findings: vec![finding], ..Report::default() }
    }

    #[test]
    fn the_progress_template_is_valid() {
        advance(&bar(), Progress { files: 1, files_total: 2, bytes: 3 });
    }

    #[test]
    fn findings_name_file_stream_and_offsets() {
        let text = text(&report(FindingKind::Damage), None);
        assert!(text.contains("damage   j     4096      64  s7      [o3, o5)  checksum"), "{text}");
        assert!(text.ends_with("DAMAGED: 1 files, 1.0 MiB, 0 entries of 0 streams, 1 findings\n"));
    }

    #[test]
    fn json_lines_are_stable() {
        let report = report(FindingKind::Gap);
        assert_eq!(
            serde_json::to_string(&line(&report.findings[0])).unwrap(),
            "{\"type\":\"finding\",\"kind\":\"gap\",\"file\":\"j\",\"at\":4096,\"bytes\":64,\
             \"stream\":7,\"start\":3,\"end\":5,\"why\":\"checksum\"}"
        );
        let summary = serde_json::to_value(summary(&report, None, None)).unwrap();
        assert_eq!(summary["type"], "summary");
        assert_eq!(summary["sound"], false);
    }
}
