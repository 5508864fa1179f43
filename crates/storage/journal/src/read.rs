//! Reading: entries, their headers and their locations, from memory or from files.

pub(crate) mod entries;
pub(crate) mod fetch;
pub(crate) mod locate;
pub(crate) mod lookup;
pub(crate) mod lost_file;
mod recent;
pub(crate) mod sections;
