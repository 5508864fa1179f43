//! `bench object-log`: the log made of objects, on a real S3 server whose answers are held back. Owns what is
//! compared; how long an append takes is measured in `object/latency.rs`, what a volume costs in
//! `object/volume.rs`.
//!
//! Beside it stands a loop over the same client that creates or reads one object after the other: the
//! floor. Several such loops show the ceiling.

mod latency;
mod volume;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use tempfile::TempDir;
use thetis::{Objects, Offset, Options, Stream, SystemClock, Thetis};
use thetis_e2e::s3::{ACCESS_KEY, S3Server, SECRET_KEY};
use thetis_object::{ObjectStore, Settings};
use thetis_types::Profile;
use thetis_types::clock::Clock;

use crate::content::Check;

/// How long the S3 server's answers are held back, milliseconds.
const ANSWERS_MS: [u64; 3] = [0, 20, 100];
/// Bytes of a record.
const RECORD_BYTES: usize = 1024;
/// The floor, as printed.
const BARE: &str = "bare loop";

/// Arguments of `bench object-log`.
#[derive(Args, Debug)]
pub(crate) struct ObjectArgs {
    /// Print one JSON object a line.
    #[arg(long)]
    json: bool,
    /// How often each side does each work.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// How long appends are timed at each linger and latency.
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// MiB written and read back in a round. With less, the first requests, which wait for each other, count for much.
    #[arg(long, default_value_t = 512)]
    mib: usize,
    /// MiB of appends that the writer has under way. The default is what 16 loops have, and the most that a stream takes of
    /// these records.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=64))]
    window_mib: u16,
    /// MiB of `objects.cache`, half of which may be read ahead; as in a node unless given.
    #[arg(long)]
    cache_mib: Option<u64>,
    /// Seconds in which nothing happens and requests are counted.
    #[arg(long, default_value_t = 5)]
    idle_seconds: u64,
    /// Where to write, the S3 server too; beside this program unless given.
    #[arg(long)]
    dir: Option<PathBuf>,
}

/// Runs it.
pub(crate) fn run(args: &ObjectArgs) -> Result<()> {
    let place = Place::new(&crate::base_dir(args.dir.as_deref())?, args.cache_mib)?;
    latency::run(args, &place)?;
    volume::run(args, &place)
}

/// An S3 server, and a directory for what those who keep objects there keep beside them.
struct Place {
    server: S3Server,
    dir: TempDir,
    cache_bytes_max: u64,
}

impl Place {
    fn new(base: &Path, cache_mib: Option<u64>) -> Result<Place> {
        let dir = tempfile::Builder::new().prefix("object-").tempdir_in(base)?;
        let default = thetis_wal::object::Options::default().cache_bytes_max;
        let cache_bytes_max = cache_mib.map_or(default, |mib| mib << 20);
        Ok(Place { server: S3Server::start_in(dir.path()), dir, cache_bytes_max })
    }

    /// The bucket under a prefix.
    fn store(&self, prefix: &str) -> Result<Arc<dyn ObjectStore>> {
        let settings = Settings {
            access_key: Some(ACCESS_KEY.to_owned()),
            secret_key: Some(SECRET_KEY.to_owned()),
            ..Settings::default()
        };
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
        Ok(thetis_object::open(&self.server.url(prefix), &settings, &clock)?)
    }

    /// The library over that prefix, with caches that hold nothing yet.
    fn open(&self, prefix: &str, linger: Duration) -> Result<Thetis> {
        let objects = Objects {
            store: self.store(prefix)?,
            // What was merged is deleted with the next round of upkeep, so that this is measured too.
            options: thetis_wal::object::Options {
                linger,
                cache_bytes_max: self.cache_bytes_max,
                sources_kept: Duration::ZERO,
                ..thetis_wal::object::Options::default()
            },
            materializing: Default::default(),
        };
        let profile = Profile::ObjectWalAsyncObject.to_string();
        let options = Options {
            topic_defaults: BTreeMap::from([("thetis.profile".to_owned(), profile)]),
            objects: Some(objects),
            ..Options::default()
        };
        Ok(Thetis::open_with(self.dir.path().join(prefix), options)?.0)
    }

    fn hold_back(&self, answers_ms: u64) {
        self.server.way().set_latency(Duration::from_millis(answers_ms));
    }

    /// Requests so far, by method; those for parts of a large object among them.
    fn requests(&self) -> BTreeMap<String, u64> {
        self.server.way().requests()
    }
}

/// Reads all records of a stream and compares them with the `written` ones of writer 0.
fn read_back(stream: &Stream, written: u64) -> Result<()> {
    let mut check = Check::new(1, RECORD_BYTES);
    for record in stream.read(Offset(0))? {
        check.see(&record?.value)?;
    }
    check.finish(&[written])
}
