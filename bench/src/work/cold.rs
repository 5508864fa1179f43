//! Reading from the device what many streams wrote side by side, so that the records of each lie far apart.

use std::fs::{self, File};
use std::path::Path;

use anyhow::Result;
use rustix::fs::Advice;

use super::cost::cpu_time;
use super::engine::Engine;
use super::{Measured, Work};
use crate::content::{Check, Source};
use crate::figures::Watch;

pub(super) fn run(
    work: &Work,
    dir: &Path,
    open: impl Fn() -> Result<Box<dyn Engine>>,
) -> Result<Measured> {
    let mut sources: Vec<Source> =
        (0..work.writers).map(|stream| Source::new(stream, work.record_bytes)).collect();
    let engine = open()?;
    for _ in 0..work.bytes_max / (work.record_bytes * work.writers) as u64 {
        for (stream, source) in sources.iter_mut().enumerate() {
            engine.append(stream, source.next_record())?;
        }
    }
    engine.close()?;

    let engine = open()?;
    forget(dir)?;
    let mut check = Check::new(work.writers, work.record_bytes);
    let (watch, cpu_before) = (Watch::default(), cpu_time());
    for stream in 0..work.writers {
        engine.read(stream, &mut |record| check.see(record))?;
    }
    let (seconds, cpu) = (watch.elapsed().as_secs_f64(), cpu_time() - cpu_before);
    check.finish(&sources.iter().map(Source::count).collect::<Vec<_>>())?;
    engine.close()?;
    let bytes = check.bytes() as f64;
    Ok(Measured {
        read_mb_per_s: bytes / 1e6 / seconds,
        cpu_s_per_gb: cpu.as_secs_f64() / (bytes / 1e9),
        ..Measured::default()
    })
}

/// Takes the files under `dir` out of the page cache.
///
/// # Errors
/// Of the file system.
pub fn forget(dir: &Path) -> Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            forget(&entry.path())?;
        } else {
            let file = match File::open(entry.path()) {
                // A running server has removed it.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
                file => file?,
            };
            file.sync_all()?;
            rustix::fs::fadvise(&file, 0, None, Advice::DontNeed)?;
        }
    }
    Ok(())
}
