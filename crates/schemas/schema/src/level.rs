//! The levels of compatibility: which schemas a new one is compared with, and in which direction. The comparison itself
//! belongs to each language.

use serde::{Deserialize, Serialize};

thetis_types::named_enum! {
    /// What is demanded of a new schema.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
    #[serde(rename_all = "SCREAMING_SNAKE_CASE")]
    pub enum Level {
        /// Nothing.
        None = "NONE",
        /// It reads what was written with the latest schema.
        #[default]
        Backward = "BACKWARD",
        /// It reads what was written with any earlier schema.
        BackwardTransitive = "BACKWARD_TRANSITIVE",
        /// The latest schema reads what is written with it.
        Forward = "FORWARD",
        /// Every earlier schema reads what is written with it.
        ForwardTransitive = "FORWARD_TRANSITIVE",
        /// Both directions, with the latest schema.
        Full = "FULL",
        /// Both directions, with every earlier schema.
        FullTransitive = "FULL_TRANSITIVE",
    }
    /// Its name, such as `FULL_TRANSITIVE`.
    pub fn name;
}

/// Which of two schemas is the reader's.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Direction {
    /// The new one.
    NewReadsOld,
    /// The earlier one.
    OldReadsNew,
}

impl Direction {
    /// The reader and the writer, in this order.
    pub fn reader_and_writer<T>(self, new: T, old: T) -> (T, T) {
        if self == Direction::NewReadsOld { (new, old) } else { (old, new) }
    }
}

impl Level {
    /// The level of this name, in any case.
    #[must_use]
    pub fn of(name: &str) -> Option<Level> {
        Level::ALL.into_iter().find(|level| level.name().eq_ignore_ascii_case(name))
    }

    /// The comparisons that a new schema must pass, newest first. `earlier` has the oldest schema first.
    pub fn comparisons<T>(self, earlier: &[T]) -> impl Iterator<Item = (&T, Direction)> {
        use Direction::{NewReadsOld, OldReadsNew};
        let directions: &[Direction] = match self {
            Level::None => &[],
            Level::Backward | Level::BackwardTransitive => &[NewReadsOld],
            Level::Forward | Level::ForwardTransitive => &[OldReadsNew],
            Level::Full | Level::FullTransitive => &[NewReadsOld, OldReadsNew],
        };
        let count = match self {
            Level::BackwardTransitive | Level::ForwardTransitive | Level::FullTransitive => {
                earlier.len()
            }
            _ => 1,
        };
        let compared = earlier.iter().rev().take(count);
        compared.flat_map(move |old| directions.iter().map(move |direction| (old, *direction)))
    }
}
