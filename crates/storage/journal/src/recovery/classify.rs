//! Classifies a scanned file: where its tail is torn, which parts are damaged, and what it has lost.
//!
//! This module decides whether a flaw is a torn write or damage. It writes nothing.

use std::borrow::Cow;
use std::collections::HashMap;

use thetis_types::{HeadVersion, Offset, OffsetRange, StreamId};

use crate::error::OpenError;
use crate::format::footer::{Footer, RunRecord};
use crate::format::frame::{FrameHeader, HEADER, Kind, frame_at};
use crate::recovery::examine::{Candidate, Content, CrashRow, Damage, Recovery, TornTail, damage};
use crate::recovery::scan::{Scan, ScanFlaw};

/// What was decided about a scanned file.
#[derive(Default)]
pub(crate) struct Verdict {
    /// Flaws that are damage.
    pub(crate) fenced: Vec<ScanFlaw>,
    /// Where to cut, if the tail is torn.
    pub(crate) cut: Option<u64>,
    /// Placeholders for the last entries of runs that the spare lists but whose frames are gone. They keep the end
    /// offsets of those streams from moving back.
    pub(crate) lost: Vec<(u64, FrameHeader)>,
}

/// What the next file records about a file without a footer.
#[derive(Clone, Copy)]
struct Next {
    /// Where the frames end.
    end: u64,
    /// The next file is sealed. Files are sealed in order, so this file was sealed too, and is damaged.
    is_sealed: bool,
}

/// Classifies every flaw of every scanned file. Goes from the newest file to the oldest, because newer data proves what
/// was durable before it.
pub(crate) fn classify(
    candidates: &[Candidate],
    recovery: &mut Recovery,
) -> Result<Vec<Verdict>, OpenError> {
    let mut verdicts: Vec<Verdict> = Vec::new();
    let mut proven = 0; // journal position known to have been durable
    let mut behind: Option<&Candidate> = None;
    for candidate in candidates.iter().rev() {
        let header = candidate.file.header;
        let mut verdict = Verdict::default();
        match &candidate.content {
            Content::Sealed(footer) => {
                proven = proven.max(candidate.proves());
                for fence in &footer.fences {
                    recovery.rows.insert(CrashRow::D);
                    let why = "fenced off by an earlier recovery".to_owned();
                    recovery.damage.push(damage(
                        &candidate.file.name(),
                        fence.at,
                        fence.bytes,
                        why,
                    ));
                }
            }
            Content::Scanned(scan) => {
                let next = behind.map(|it| Ok((it.follows()?, it))).transpose();
                let next = next.map_err(OpenError::io("reading the first frame of a file"))?;
                let mut next = next.and_then(|(follows, it)| {
                    let (_, end) = follows.filter(|(sequence, _)| *sequence == header.sequence)?;
                    Some(Next { end, is_sealed: matches!(it.content, Content::Sealed(_)) })
                });
                if let Some(Footer { data_end: end, .. }) = candidate.spare {
                    proven = proven.max(candidate.proves());
                    next = Some(Next { end, is_sealed: true });
                }
                verdict = classify_file(candidate, scan, proven, next, recovery);
                if let Some(spare) = &candidate.spare {
                    lose_ends(spare, scan, &candidate.file.name(), &mut verdict, recovery);
                }
                proven = proven.max(scan.durable_behind(0));
            }
        }
        verdicts.push(verdict);
        // CRASH(@H): the writer skips a prepared file that is too small, so the next frames may be in a later one.
        if !matches!(&candidate.content, Content::Scanned(scan) if scan.frames.is_empty()) {
            behind = Some(candidate);
        }
    }
    verdicts.reverse();
    Ok(verdicts)
}

fn classify_file(
    candidate: &Candidate,
    scan: &Scan,
    proven: u64,
    next: Option<Next>,
    recovery: &mut Recovery,
) -> Verdict {
    let mut verdict = Verdict::default();
    let name = candidate.file.name();
    let base = candidate.file.header.base;
    if let Some(Footer { data_end: at, .. }) = candidate.spare {
        // The spare, a copy of the footer in a file of its own, shows that this file once had a footer.
        recovery.rows.insert(CrashRow::G);
        let bytes = scan.bytes.saturating_sub(at);
        recovery.damage.push(damage(&name, at, bytes, "the footer is damaged or lost".to_owned()));
    } else if let Some((at, bytes)) = scan.footer {
        // A footer's head, but no valid footer: sealing did not finish, or it was damaged since.
        if at + bytes == scan.bytes {
            recovery.rows.insert(CrashRow::G);
            recovery.damage.push(damage(&name, at, bytes, "the footer is damaged".to_owned()));
        } else {
            recovery.rows.insert(CrashRow::F);
        }
    }
    for flaw in &scan.flaws {
        if next.is_some_and(|next| !next.is_sealed && flaw.at >= next.end) {
            // CRASH(@F): the only thing after the last frame is a partly written footer.
            recovery.rows.insert(CrashRow::F);
            break;
        }
        let evident = proven.max(scan.durable_behind(flaw.at)) > base + flaw.at;
        let row = match (evident, flaw.one_bit) {
            (true, _) => CrashRow::D,
            (false, true) => CrashRow::E,
            (false, false) => {
                let more = scan.frames.last().is_some_and(|(at, _)| *at > flaw.at);
                recovery.rows.insert(if more { CrashRow::C } else { CrashRow::B });
                let bytes = (scan.end.max(flaw.at + flaw.bytes)).saturating_sub(flaw.at);
                recovery.cut = Some(TornTail { file: name, at: flaw.at, bytes });
                verdict.cut = Some(flaw.at);
                return verdict;
            }
        };
        recovery.rows.insert(row);
        let mut found = damage(&name, flaw.at, flaw.bytes, flaw.why.to_owned());
        found.lost = flaw
            .header
            .filter(|it| it.kind.is_entry())
            .map(|it| (it.stream, OffsetRange::at(it.base_offset, u64::from(it.record_count))));
        recovery.damage.push(found);
        verdict.fenced.push(flaw.clone());
    }
    if scan.flaws.is_empty() {
        recovery.rows.insert(CrashRow::A);
    }
    let at = data_end(scan, &verdict);
    // A file may end with a few zeros before a block boundary, where no header fits.
    if let Some(Next { end, .. }) = next.filter(|next| next.end > frame_at(at)) {
        // The next file records frames that are zeros here. They were lost either before or after they became durable.
        let (bytes, why) = (end - at, "zeros where frames were");
        if proven > base + at {
            recovery.rows.insert(CrashRow::D);
            recovery.damage.push(damage(&name, at, bytes, why.to_owned()));
            verdict.fenced.push(ScanFlaw { at, bytes, why, header: None, one_bit: false });
        } else {
            recovery.rows.insert(CrashRow::C);
            recovery.cut = Some(TornTail { file: name, at, bytes });
            verdict.cut = Some(at);
        }
    }
    verdict
}

/// Finds the runs that `spare` lists and whose last frames are missing from the file.
fn lose_ends(
    spare: &Footer,
    scan: &Scan,
    file: &str,
    verdict: &mut Verdict,
    recovery: &mut Recovery,
) {
    let mut ends: HashMap<(StreamId, bool), Offset> = HashMap::new();
    let entries = frames(scan, verdict);
    for (_, header) in entries.iter().filter(|(_, header)| header.kind.is_entry()) {
        let end = ends.entry((header.stream, header.kind == Kind::Relocated)).or_default();
        *end = header.end().max(*end);
    }
    for run in &spare.runs {
        let end = ends.get(&(run.stream, run.relocated)).copied().unwrap_or_default();
        if end >= run.end {
            continue;
        }
        // The last position where a frame could begin. There is no frame there, so a read reports damage.
        let at = spare.data_end - HEADER as u64;
        verdict.lost.push((at, end_of(run)));
        let lost = Some((run.stream, OffsetRange::new(end.max(run.first), run.end)));
        let why = "the last entries of a stream are gone".to_owned();
        recovery.damage.push(Damage { lost, ..damage(file, at, 0, why) });
    }
}

/// A placeholder for the lost last entry of `run`, with its last offset and the head after it.
fn end_of(run: &RunRecord) -> FrameHeader {
    FrameHeader {
        stream: run.stream,
        epoch: run.epoch,
        record_count: 1,
        version: HeadVersion(run.first_version.0 + u64::from(run.rows) - 1),
        base_offset: Offset(run.end.0 - 1),
        max_timestamp: run.max_timestamp,
        stream_bytes: run.bytes_before + run.bytes,
        ..FrameHeader::bare(if run.relocated { Kind::Relocated } else { Kind::Entry })
    }
}

/// The file offset after the last frame, whether that frame is intact or fenced off as damaged.
pub(crate) fn data_end(scan: &Scan, verdict: &Verdict) -> u64 {
    let fenced = verdict.fenced.iter().map(|flaw| flaw.at + flaw.bytes).max().unwrap_or(0);
    scan.end.max(fenced).next_multiple_of(8)
}

/// The entries of a scanned file, in order, with the offsets of their frames. Also records the file's trim marks.
pub(crate) fn scanned_entries<'a>(
    candidate: &Candidate,
    scan: &'a Scan,
    verdict: &'a Verdict,
) -> impl Iterator<Item = (u64, FrameHeader)> + 'a {
    let frames = frames(scan, verdict);
    let trims = frames.iter().filter(|(_, header)| header.kind == Kind::Trim);
    let trims = trims.map(|(_, header)| (header.stream, header.base_offset));
    *candidate.file.trims.lock() = match &candidate.spare {
        Some(spare) => spare.trims.clone(),
        None => trims.collect(),
    };
    let entries = (0..frames.len()).map(move |index| frames[index]);
    entries.filter(|(_, header)| header.kind.is_entry()).chain(verdict.lost.iter().copied())
}

/// The frames of a scanned file that are kept, in order.
fn frames<'a>(scan: &'a Scan, verdict: &Verdict) -> Cow<'a, [(u64, FrameHeader)]> {
    let cut = verdict.cut.unwrap_or(u64::MAX);
    let good = &scan.frames[..scan.frames.partition_point(|(at, _)| *at < cut)];
    // Damaged entries whose header is known are indexed too, so that reading them reports damage.
    let known = verdict.fenced.iter().filter_map(|flaw| Some((flaw.at, flaw.header?)));
    let known: Vec<(u64, FrameHeader)> = known.collect();
    if known.is_empty() {
        // Avoid a copy: there may be very many frames.
        return Cow::Borrowed(good);
    }
    let mut frames = [good, &known].concat();
    frames.sort_by_key(|(at, _)| *at);
    Cow::Owned(frames)
}
