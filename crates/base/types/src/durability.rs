//! Durability levels, weakest first.

use std::fmt;
use std::str::FromStr;

crate::named_enum! {
    /// What an acknowledged record survives.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
    pub enum Durability {
        /// Nothing: the record is in this process's memory.
        Memory = "memory",
        /// The end of the process: the record was handed to the operating system.
        Os = "os",
        /// Loss of power: the record was flushed to the device.
        #[default]
        Disk = "disk",
    }
    /// The name in configurations and receipts.
    pub fn name;
}

impl fmt::Display for Durability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Durability {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        Durability::ALL
            .into_iter()
            .find(|level| level.name() == text)
            .ok_or_else(|| format!("unknown durability {text:?}; use disk, os or memory"))
    }
}
