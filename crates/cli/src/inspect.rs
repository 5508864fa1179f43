//! `thetis inspect`: what lies in a journal, file by file or frame by frame, and in an object. Owns the
//! printing; reads through the offline views of both, which take no lock and change nothing.

mod object;

use std::path::PathBuf;

use clap::Args;
use serde::Serialize;
use thetis_journal::OsDisk;
use thetis_journal::inspect::{FileInfo, FrameInfo, files, frames};
use thetis_types::ShardId;

use crate::data::DataArgs;
use crate::exit::{Exit, Failure};
use crate::output;

/// Arguments of `thetis inspect`.
#[derive(Args, Debug)]
#[command(after_help = "\
Lists the files of the journal, with --file the frames of one file, or the slices of an OBJECT. \
It changes nothing and takes no lock. Exits with 3 when something it shows is damaged.")]
pub(crate) struct InspectArgs {
    /// Show this object instead: a file of the object store, such as one that was downloaded.
    #[arg(value_name = "OBJECT", conflicts_with = "file")]
    object: Option<PathBuf>,
    /// Show the journal of this shard, in the directory of a node of a cluster.
    #[arg(long, value_name = "NUMBER", default_value_t = 0, conflicts_with = "object")]
    shard: u32,
    /// Show the frames of the file with this sequence number.
    #[arg(long, short, value_name = "SEQUENCE")]
    file: Option<u64>,
    /// Show only the frames of this stream (its number).
    #[arg(long, value_name = "NUMBER", requires = "file")]
    stream: Option<u64>,
    /// Print each file or frame as one line of JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    data: DataArgs,
}

/// A file under `--json`. Fields are only added.
#[derive(Serialize)]
struct FileLine<'a> {
    sequence: u64,
    name: &'a str,
    bytes: u64,
    base: Option<u64>,
    sealed: bool,
    streams: usize,
    entries: u64,
    live_bytes: u64,
    fences: usize,
    flaw: Option<String>,
}

/// A frame under `--json`. Fields are only added.
#[derive(Serialize)]
struct FrameLine<'a> {
    at: u64,
    bytes: u64,
    kind: Option<String>,
    stream: Option<u64>,
    epoch: Option<u32>,
    version: Option<u64>,
    offset: Option<u64>,
    records: Option<u32>,
    payload_bytes: Option<u32>,
    max_timestamp: Option<i64>,
    flaw: Option<&'a str>,
}

/// Shows a journal.
pub(crate) fn run(args: &InspectArgs) -> Result<Exit, Failure> {
    if let Some(path) = &args.object {
        return object::show(path, args.json);
    }
    let disk = args.data.journal(ShardId(args.shard))?;
    match args.file {
        Some(sequence) => show_frames(&disk, sequence, args),
        None => show_files(&disk, args),
    }
}

fn show_files(disk: &OsDisk, args: &InspectArgs) -> Result<Exit, Failure> {
    let files = files(disk).map_err(|error| unreadable("the journal", &error))?;
    let lines: Vec<FileLine<'_>> = files.iter().map(file_line).collect();
    let damaged = lines.iter().any(|line| line.flaw.is_some());
    let table = table! { for it in &lines;
        "SEQUENCE" => it.sequence,
        "FILE" => it.name,
        "SIZE" => output::bytes(it.bytes),
        "STATE" => if it.sealed { "sealed" } else { "open" },
        "STREAMS" => it.streams,
        "ENTRIES" => it.entries,
        "PAYLOAD" => output::bytes(it.live_bytes),
        "FLAW" => it.flaw.as_deref().unwrap_or_default(),
    };
    output::list(args.json, &lines, &table)?;
    Ok(if damaged { Exit::Damaged } else { Exit::Done })
}

/// An open file has no footer yet, so its missing footer is no flaw.
fn file_line(file: &FileInfo) -> FileLine<'_> {
    let footer = file.footer.as_ref().ok();
    let runs = footer.map(|footer| footer.runs.as_slice()).unwrap_or_default();
    let mut streams: Vec<u64> = runs.iter().map(|run| run.stream.0).collect();
    streams.sort_unstable();
    streams.dedup();
    FileLine {
        sequence: file.sequence,
        name: &file.name,
        bytes: file.bytes,
        base: file.base,
        sealed: footer.is_some(),
        streams: streams.len(),
        entries: runs.iter().map(|run| u64::from(run.entries)).sum(),
        live_bytes: runs.iter().map(|run| run.bytes).sum(),
        fences: footer.map_or(0, |footer| footer.fences.len()),
        flaw: file.header_flaw.as_ref().map(|flaw| format!("header: {flaw}")),
    }
}

fn show_frames(disk: &OsDisk, sequence: u64, args: &InspectArgs) -> Result<Exit, Failure> {
    let what = format!("journal file {sequence}");
    let frames = frames(disk, sequence).map_err(|error| unreadable(&what, &error))?;
    let wanted = |frame: &&FrameInfo| {
        args.stream.is_none_or(|stream| frame.header.is_some_and(|it| it.stream.0 == stream))
    };
    let lines: Vec<FrameLine<'_>> = frames.iter().filter(wanted).map(frame_line).collect();
    let damaged = lines.iter().any(|line| line.flaw.is_some());
    let table = table! { for it in &lines;
        "BYTE" => it.at,
        "LENGTH" => it.bytes,
        "KIND" => it.kind,
        "STREAM" => it.stream,
        "EPOCH" => it.epoch,
        "VERSION" => it.version,
        "OFFSET" => it.offset,
        "RECORDS" => it.records,
        "PAYLOAD" => it.payload_bytes,
        "FLAW" => it.flaw.unwrap_or_default(),
    };
    output::list(args.json, &lines, &table)?;
    Ok(if damaged { Exit::Damaged } else { Exit::Done })
}

fn frame_line(frame: &FrameInfo) -> FrameLine<'_> {
    let header = frame.header.as_ref();
    FrameLine {
        at: frame.at,
        bytes: frame.bytes,
        kind: header.map(|header| format!("{:?}", header.kind).to_ascii_lowercase()),
        stream: header.map(|header| header.stream.0),
        epoch: header.map(|header| header.epoch.0),
        version: header.map(|header| header.version.0),
        offset: header.map(|header| header.base_offset.0),
        records: header.map(|header| header.record_count),
        payload_bytes: header.map(|header| header.payload_bytes),
        max_timestamp: header.map(|header| header.max_timestamp),
        flaw: frame.why,
    }
}

fn unreadable(what: &str, error: &std::io::Error) -> Failure {
    let failure = Failure::failed(format!("could not read {what}: {error}"));
    match error.kind() {
        std::io::ErrorKind::NotFound => failure.hint("`thetis inspect` lists the files there are"),
        std::io::ErrorKind::InvalidData => failure.hint("`thetis verify` says more"),
        _ => failure,
    }
}
