//! Opens the data directory and its object store as the settings say, and logs what recovery found. Owns no
//! listener and nothing that runs.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use thetis::{Objects, Opener, Options, SystemClock, Thetis};
use thetis_journal::IoChoice;
use thetis_stream::{Lag, Materializing};
use thetis_types::clock::Clock;
use thetis_types::map_of;
use thetis_wal::object::DiskCache;

use super::bookies::Bookies;
use super::cache::CACHE;
use crate::Error;
use crate::config::settings::Settings;
use crate::config::value::{OptionalUrl, Retention};

/// A start that takes longer says how far it is.
const SLOW_START: Duration = Duration::from_secs(1);

/// Opens the data directory and says what was found there. [`load`] is to follow.
pub(crate) fn open(
    settings: &Settings,
    opener: Opener<'_>,
    bookies: Option<&Arc<Bookies>>,
) -> Result<Thetis, Error> {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
    let options = Options {
        durability: settings.durability,
        topic_defaults: topic_defaults(settings),
        journal: journal_options(settings),
        objects: objects(settings, &clock)?,
    };
    let bookkeeper = bookies.map(|it| it.ledgers(settings));
    let open = || Thetis::open_for_server(&settings.data_dir, options, bookkeeper, opener);
    let (thetis, recovery) = tokio::task::block_in_place(open).map_err(|error| {
        let failure = not_opened(settings, &error);
        match error.kind() {
            thetis_types::ErrorKind::Conflict => {
                failure.hint("stop the other process, or choose another directory with --data DIR")
            }
            _ => failure,
        }
    })?;
    if let Some(cut) = &recovery.cut {
        tracing::warn!(
            file = cut.file,
            at = cut.at,
            bytes = cut.bytes,
            "cut a torn tail: it was never acknowledged"
        );
    }
    for damage in &recovery.damage {
        tracing::error!(
            file = damage.file,
            at = damage.at,
            bytes = damage.len,
            why = damage.why,
            "damaged bytes are fenced off and kept"
        );
    }
    let took = clock.monotonic();
    if took >= SLOW_START || recovery.scanned_bytes > 0 {
        tracing::info!(
            ?took,
            scanned_bytes = recovery.scanned_bytes,
            files = recovery.files,
            "recovered"
        );
    }
    Ok(thetis)
}

/// Loads the topics and streams of a directory that was opened; clients may be served meanwhile.
pub(crate) fn load(settings: &Settings, thetis: &Thetis) -> Result<(), Error> {
    let clock = SystemClock::default();
    let streams = thetis.catalog().load().map_err(|error| not_opened(settings, &error))?;
    if !streams.unknown.is_empty() {
        let count = streams.unknown.len();
        tracing::warn!(
            count,
            "the journal holds streams that metadata does not know; they are kept"
        );
    }
    let took = clock.monotonic();
    if took >= SLOW_START {
        tracing::info!(?took, streams = streams.streams, "loaded all streams");
    }
    Ok(())
}

fn not_opened(settings: &Settings, error: &dyn Display) -> Error {
    let at = settings.data_dir.display();
    Error::failed(format!("could not open {at}: {error}"))
}

/// How journals work.
pub(crate) fn journal_options(settings: &Settings) -> thetis_journal::Options {
    thetis_journal::Options {
        file_bytes: settings.journal_file_bytes.0,
        os_flush_interval: settings.journal_os_flush_interval,
        io: match settings.journal_io_uring {
            true => IoChoice::Auto,
            false => IoChoice::NoIoUring,
        },
        ..thetis_journal::Options::default()
    }
}

/// What topics take where they set nothing.
pub fn topic_defaults(settings: &Settings) -> BTreeMap<String, String> {
    let mut defaults =
        map_of([("max.message.bytes".to_owned(), settings.topic_message_bytes_max.0.to_string())]);
    let retention_ms = match settings.topic_retention {
        Retention::Forever => "-1".to_owned(),
        Retention::For(age) => age.as_millis().to_string(),
    };
    defaults.insert("retention.ms".to_owned(), retention_ms);
    if let bytes @ 1.. = settings.topic_retention_bytes.0 {
        defaults.insert("retention.bytes".to_owned(), bytes.to_string());
    }
    let replicas = settings.topic_min_insync_replicas;
    defaults.insert("min.insync.replicas".to_owned(), replicas.to_string());
    defaults.insert("thetis.undo.ms".to_owned(), settings.topic_undo.as_millis().to_string());
    defaults.insert("thetis.profile".to_owned(), settings.topic_profile.to_string());
    defaults
}

/// The object store, if there is one.
fn objects(settings: &Settings, clock: &Arc<dyn Clock>) -> Result<Option<Objects>, Error> {
    let OptionalUrl(Some(url)) = &settings.objects_url else { return Ok(None) };
    let store = thetis_object::open(url, &thetis_object::Settings::default(), clock)
        .map_err(|error| Error::failed(format!("objects.url: {error}")))?;
    let (options, materializing) = (object_options(settings), materializing(settings));
    Ok(Some(Objects { store, options, materializing }))
}

/// How objects are written and read.
pub(crate) fn object_options(settings: &Settings) -> thetis_wal::object::Options {
    let disk_cache = (settings.objects_disk_cache.0 > 0).then(|| DiskCache {
        directory: settings.data_dir.join(CACHE),
        bytes_max: settings.objects_disk_cache.0,
    });
    thetis_wal::object::Options {
        linger: settings.objects_linger,
        linger_max: settings.objects_linger_max,
        object_bytes: settings.objects_bytes.0,
        object_bytes_max: settings.objects_bytes_max.0,
        creates_in_flight_max: settings.objects_uploads_max as usize,
        cache_bytes_max: settings.objects_cache.0,
        disk_cache,
        erase_within: settings.objects_erase_within,
        ..thetis_wal::object::Options::default()
    }
}

/// How streams are copied to objects from the journal.
pub(crate) fn materializing(settings: &Settings) -> Materializing {
    let materializing = Materializing::default();
    let lag_max = Lag { bytes: settings.objects_lag_max.0, ..materializing.lag_max };
    Materializing { lag_max, ..materializing }
}
