//! A stream against a vector, over a history read from bytes. The comparison is the one that the
//! stream's own tests make.

use thetis_types::{Durability, Profile};

use crate::input::Input;

#[path = "../../crates/core/stream/tests/model/world.rs"]
mod world;

use world::{Step, run};

/// Steps of one history.
const STEPS_MAX: usize = 200;

/// One byte choosing the durability, then two for each step.
pub fn stream_model(data: &[u8]) {
    let mut input = Input::new(data);
    let level = if input.byte() & 1 == 0 { Durability::Disk } else { Durability::Os };
    let mut steps = Vec::new();
    while !input.is_empty() && steps.len() < STEPS_MAX {
        let (kind, size) = (input.byte(), input.byte());
        let (records, percent) = (1 + u32::from(size % 4), u64::from(size) % 120);
        steps.push(match kind % 16 {
            0..=2 => Step::Append { records, expected: None },
            3 => Step::Append { records, expected: Some(0) },
            4 => Step::Append { records, expected: Some(if size < 128 { -1 } else { 1 }) },
            5..=7 => Step::Start { records },
            8 | 9 => Step::Finish,
            10 if size < 192 => Step::Read { percent },
            10 => Step::Profile {
                profile: Profile::BUILT_IN[usize::from(size) % Profile::BUILT_IN.len()],
            },
            11 if size < 192 => Step::Trim { percent },
            11 => Step::Materialize,
            12 => Step::Acquire,
            13 if size < 128 => Step::Release,
            13 => Step::Zombie,
            14 => Step::FailFlush { objects: size & 1 == 1 },
            _ => Step::Crash { journal: size & 1 == 0, objects: size & 2 == 0 },
        });
    }
    run(level, None, steps);
}
