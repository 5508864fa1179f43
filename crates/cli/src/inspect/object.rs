//! `thetis inspect OBJECT`: the slices of one object, from its bytes alone. Whether the object counts is
//! in metadata, which is not asked.

use std::path::Path;

use serde::Serialize;
use thetis_wal::object::inspect::{SliceReport, describe};

use crate::exit::{Exit, Failure};
use crate::output;

/// A slice under `--json`. Fields are only added.
#[derive(Serialize)]
struct SliceLine {
    at: u64,
    bytes: u64,
    stream: u64,
    log: u64,
    start: u64,
    end: u64,
    epoch: u32,
    version: u64,
    entries: usize,
    payload_bytes: u64,
    flaws: Vec<String>,
}

/// Shows the object in the file at `path`.
pub(super) fn show(path: &Path, json: bool) -> Result<Exit, Failure> {
    let shown = path.display();
    let failed = |exit, why: String| Failure::new(exit, format!("could not read {shown}: {why}"));
    let bytes = std::fs::read(path).map_err(|error| {
        let failure = failed(Exit::Failed, error.to_string());
        match error.kind() {
            std::io::ErrorKind::IsADirectory => {
                failure.hint(format!("see a data directory with --data {shown}"))
            }
            _ => failure,
        }
    })?;
    let object = describe(&bytes.into()).map_err(|flaw| {
        failed(Exit::Damaged, format!("{flaw}"))
            .hint("an object ends with a directory of its slices; is the file one, and whole?")
    })?;
    let lines: Vec<SliceLine> = object.slices.iter().map(line).collect();
    let is_damaged = lines.iter().any(|line| !line.flaws.is_empty());
    let table = table! { for it in &lines;
        "BYTE" => it.at,
        "LENGTH" => it.bytes,
        "STREAM" => it.stream,
        "LOG" => it.log,
        "OFFSETS" => format!("[{}, {})", it.start, it.end),
        "EPOCH" => it.epoch,
        "VERSION" => it.version,
        "ENTRIES" => it.entries,
        "PAYLOAD" => output::bytes(it.payload_bytes),
        "FLAW" => it.flaws.join("; "),
    };
    output::list(json, &lines, &table)?;
    Ok(if is_damaged { Exit::Damaged } else { Exit::Done })
}

fn line(slice: &SliceReport) -> SliceLine {
    SliceLine {
        at: slice.at,
        bytes: slice.bytes,
        stream: slice.stream.0,
        log: slice.log.0,
        start: slice.range.start.0,
        end: slice.range.end.0,
        epoch: slice.head.epoch.0,
        version: slice.head.version.0,
        entries: slice.entries.len(),
        payload_bytes: slice.payload_bytes,
        flaws: slice.flaws.iter().map(ToString::to_string).collect(),
    }
}
