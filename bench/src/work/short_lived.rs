//! A process that opens a new store, appends one record and closes it, as a command or a test does.

use anyhow::Result;

use super::engine::Engine;
use super::{Measured, Work};
use crate::content::{Check, Source};
use crate::figures::Watch;

pub(super) fn run(work: &Work, open: impl Fn() -> Result<Box<dyn Engine>>) -> Result<Measured> {
    let mut source = Source::new(0, work.record_bytes);
    let watch = Watch::default();
    let engine = open()?;
    engine.append(0, source.next_record())?;
    let appended = watch.elapsed();

    let mut check = Check::new(1, work.record_bytes);
    engine.read(0, &mut |record| check.see(record))?;
    check.finish(&[source.count()])?;

    let closing = Watch::default();
    engine.close()?;
    let lifetime = appended + closing.elapsed();
    Ok(Measured { lifetime_us: lifetime.as_secs_f64() * 1e6, ..Measured::default() })
}
