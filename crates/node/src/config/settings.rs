//! The table of settings: the one place where a key, its type, its default, its bounds, its flag
//! and its meaning are written. The struct, the documentation, the names of flags and environment
//! variables and the reading of all layers follow from it. Owns no layer and no origin.
//!
//! Each module but `row` has the rows of one subject.

mod access;
mod cluster;
mod data;
mod kafka;
mod process;
mod protocols;
mod row;
mod storage;
mod tables;
mod topics;

use std::path::PathBuf;
use std::time::Duration;

use thetis_bookkeeper::client::Url as BookKeeperUrl;
use thetis_meta_external::StoreUrl;
use thetis_types::{Durability, Profile};

use self::row::settings;
pub use self::row::{Name, Setting};
use super::listeners::Listeners;
use super::memory::NodeMemory;
use super::price::Price;
use super::seeds::Seeds;
use super::sites::{Hosts, Origins};
use super::table_location::TableLocation;
use super::value::{
    Address, Advertised, ByteSize, Listen, LogFormat, LogLevel, OptionalFile, OptionalUrl,
    Principals, Retention, Value, ValueError, read,
};

/// About the longest time that Kafka's milliseconds of 32 bits can say.
const KAFKA_TIME_MAX: Duration = Duration::from_secs(24 * 86_400);

// In the order of the reference. The rows are expanded here, so their types are imported here.
settings!([data, kafka, access, protocols, cluster, storage, topics, tables, process]);

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_row_is_complete_and_its_default_is_canonical() {
        let mut names = BTreeSet::new();
        for setting in TABLE {
            let shown = (setting.check)(setting.default).unwrap();
            assert_eq!(shown, setting.default, "default of {}", setting.name.key);
            assert!(setting.meaning.trim_end().ends_with('.'), "meaning of {}", setting.name.key);
            for name in setting.names() {
                assert!(names.insert(name.env()), "two settings share {}", name.env());
                assert!(names.insert(name.flag.to_owned()), "two settings share {}", name.flag);
            }
        }
    }

    #[test]
    fn bounds_are_checked_and_named() {
        let (setting, _) = Setting::by_key("journal.file_bytes").unwrap();
        let error = (setting.check)("4KiB").unwrap_err().to_string();
        assert_eq!(error, "4KiB is outside 1MiB to 16GiB");
    }
}
