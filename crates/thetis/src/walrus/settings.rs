//! How an instance is opened, in the engine's words, and what they mean here. Owns where its
//! directory is; the directory's name for a key is `crate::keyed`'s.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use super::{Walrus, to_io};
use crate::error::Error;
use crate::keyed::keyed_dir;
use crate::open::{Flush, Options, Thetis};
use crate::readers::Saves;

/// Where data goes when nothing else is said.
const DATA_DIR: &str = "wal_files";

/// When the position of a topic's cursor is saved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadConsistency {
    /// Before each consuming read returns: no entry is consumed twice, also after a crash.
    StrictlyAtOnce,
    /// From time to time: after a crash some entries may be consumed again, none is skipped. An entry counts as finished
    /// when its thread reads the topic again; see [`Saves::Every`].
    AtLeastOnce {
        /// The most entries that are consumed again, or all from the oldest unfinished one on if those are more; 0 counts
        /// as 1. Unlike in the engine, batch reads count.
        persist_every: u32,
    },
}

impl ReadConsistency {
    pub(crate) fn saves(self) -> Saves {
        match self {
            ReadConsistency::StrictlyAtOnce => Saves::Each,
            ReadConsistency::AtLeastOnce { persist_every } => {
                Saves::Every { records: persist_every, interval: None }
            }
        }
    }
}

/// When appends are flushed to the device. Unlike in the engine, this applies to batches too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FsyncSchedule {
    /// At this interval, at least 1 ms. A loss of power may take the entries of the last interval, the end of the
    /// process none. Durability `os`.
    Milliseconds(u64),
    /// Before each append returns. Durability `disk`.
    SyncEach,
    /// Every 10 s in the background. A loss of power may take recent entries, the end of the process none.
    /// Durability `os`.
    NoFsync,
}

impl FsyncSchedule {
    fn flush(self) -> Flush {
        match self {
            FsyncSchedule::Milliseconds(ms) => Flush::Every(Duration::from_millis(ms.max(1))),
            FsyncSchedule::SyncEach => Flush::Each,
            FsyncSchedule::NoFsync => Flush::Never,
        }
    }
}

/// Settings of an instance; see [`Walrus::builder`].
#[derive(Clone, Debug)]
pub struct WalrusBuilder {
    data_dir: Option<PathBuf>,
    key: Option<String>,
    consistency: ReadConsistency,
    fsync_schedule: FsyncSchedule,
}

impl Default for WalrusBuilder {
    fn default() -> WalrusBuilder {
        WalrusBuilder {
            data_dir: None,
            key: None,
            consistency: ReadConsistency::StrictlyAtOnce,
            fsync_schedule: FsyncSchedule::Milliseconds(200),
        }
    }
}

impl WalrusBuilder {
    /// The default settings.
    #[must_use]
    pub fn new() -> WalrusBuilder {
        WalrusBuilder::default()
    }

    /// Sets the data directory; `WALRUS_DATA_DIR` and `WALRUS_INSTANCE_KEY` are then ignored. With a
    /// [`WalrusBuilder::key`], the instance has its own directory in there.
    #[must_use]
    pub fn data_dir(mut self, path: PathBuf) -> WalrusBuilder {
        self.data_dir = Some(path);
        self
    }

    /// Sets the name of the instance, instead of `WALRUS_INSTANCE_KEY`.
    #[must_use]
    pub fn key(mut self, key: &str) -> WalrusBuilder {
        self.key = Some(key.into());
        self
    }

    /// Sets when cursors are saved; `StrictlyAtOnce` by default.
    #[must_use]
    pub fn consistency(mut self, mode: ReadConsistency) -> WalrusBuilder {
        self.consistency = mode;
        self
    }

    /// Sets when appends are flushed; every 200 ms by default.
    #[must_use]
    pub fn fsync_schedule(mut self, schedule: FsyncSchedule) -> WalrusBuilder {
        self.fsync_schedule = schedule;
        self
    }

    /// Opens the instance.
    ///
    /// # Errors
    /// The directory cannot be used or is in use, the key is too long, or the data is damaged.
    pub fn build(self) -> io::Result<Walrus> {
        let dir = self.directory(|name| std::env::var_os(name)).map_err(to_io)?;
        let options = Options::default().flush(self.fsync_schedule.flush());
        let (thetis, _) = Thetis::open_with(dir, options).map_err(to_io)?;
        thetis.catalog().allow_partition_names();
        Ok(Walrus {
            thetis,
            consistency: self.consistency,
            topics: Default::default(),
            consumed_bytes: Default::default(),
        })
    }

    /// The instance's directory, given the environment.
    pub(super) fn directory(
        &self,
        env: impl Fn(&str) -> Option<OsString>,
    ) -> Result<PathBuf, Error> {
        let set = |name: &str| env(name).filter(|value| !value.is_empty());
        let key = match (&self.key, &self.data_dir) {
            (Some(key), _) => Some(key.clone()),
            (None, Some(_)) => None,
            (None, None) => {
                set("WALRUS_INSTANCE_KEY").map(|key| key.to_string_lossy().into_owned())
            }
        };
        let root = self.data_dir.clone().or_else(|| set("WALRUS_DATA_DIR").map(PathBuf::from));
        let root = root.unwrap_or_else(|| DATA_DIR.into());
        match key {
            Some(key) => keyed_dir(root, &key),
            None => Ok(root),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_directory_is_the_builders_before_the_environments() {
        let env = |name: &str| match name {
            "WALRUS_DATA_DIR" => Some(OsString::from("env")),
            "WALRUS_INSTANCE_KEY" => Some("inst".into()),
            _ => None,
        };
        let none = |_: &str| None;
        let new = WalrusBuilder::new;
        let dir = |builder: WalrusBuilder| builder.directory(env).unwrap();
        assert_eq!(new().directory(none).unwrap(), PathBuf::from("wal_files"));
        assert_eq!(dir(new()), PathBuf::from("env/key-inst"));
        assert_eq!(dir(new().key("mine")), PathBuf::from("env/key-mine"));
        assert_eq!(dir(new().data_dir("given".into())), PathBuf::from("given"));
        assert_eq!(
            dir(new().data_dir("given".into()).key("a/b")),
            PathBuf::from("given/key-a%2fb")
        );
    }

    #[test]
    fn schedules_are_durability_levels() {
        use thetis_types::Durability;

        let options = |schedule: FsyncSchedule| Options::default().flush(schedule.flush());
        assert_eq!(options(FsyncSchedule::SyncEach).durability, Durability::Disk);
        let every = options(FsyncSchedule::Milliseconds(0));
        assert_eq!(every.durability, Durability::Os);
        assert_eq!(every.journal.os_flush_interval, Duration::from_millis(1));
        assert_eq!(options(FsyncSchedule::NoFsync).durability, Durability::Os);
    }
}
