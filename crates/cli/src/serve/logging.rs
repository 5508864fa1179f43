//! Log lines, as text or JSON, on stderr or in a file. Owns where they are written, and no wording. Which ones is in
//! `levels`, how they look in `format`, and how they get there in `queue`.

mod format;
mod levels;
mod queue;
mod recent;

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use thetis_admin::api::events::Events;
use thetis_node::config::settings::Settings;
use thetis_node::config::value::LogFormat;
use tracing_subscriber::fmt;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::exit::{Exit, Failure};
use format::{JsonLine, TextFields};
use levels::Levels;
use queue::LineQueue;

/// How long the last lines may take when the node ends.
const FLUSH_MAX: Duration = Duration::from_secs(2);

/// What can be changed of the log while the node runs.
#[derive(Clone)]
pub(super) struct Log {
    pub(super) queue: Arc<LineQueue>,
    pub(super) levels: Arc<Levels>,
    file: Option<Arc<LogFile>>,
}

struct LogFile {
    path: PathBuf,
    open: Mutex<Arc<File>>,
}

/// Starts logging for the rest of the process.
pub(super) fn start(settings: &Settings, events: Events) -> Result<Log, Failure> {
    let file = match &settings.log_file.0 {
        Some(path) => Some(Arc::new(LogFile { path: path.clone(), open: Mutex::new(open(path)?) })),
        None => None,
    };
    let has_colours = file.is_none() && io::IsTerminal::is_terminal(&io::stderr());
    let target = file.clone();
    let queue = LineQueue::start(move |lines| match &target {
        Some(file) => {
            let current = Arc::clone(&file.open.lock().unwrap_or_else(PoisonError::into_inner));
            (&*current).write_all(lines)
        }
        None => io::stderr().write_all(lines),
    });
    let queue =
        queue.map_err(|error| Failure::failed(format!("could not start threads: {error}")))?;
    let lines = fmt::layer().with_writer(Arc::clone(&queue));
    let (heard, levels) = Levels::new(settings.log_level);
    let registry = tracing_subscriber::registry().with(heard).with(recent::Recent(events));
    match settings.log_format {
        LogFormat::Text => {
            registry.with(lines.with_ansi(has_colours).fmt_fields(TextFields)).init()
        }
        LogFormat::Json => registry.with(lines.event_format(JsonLine)).init(),
    }
    if settings.log_format == LogFormat::Json && settings.log_file.0.is_none() {
        std::panic::set_hook(Box::new(|panic| tracing::error!("{panic}")));
    }
    Ok(Log { queue, levels: Arc::new(levels), file })
}

impl Log {
    /// Writes `text` to stderr, in order with the log lines if they go there.
    pub(super) fn print(&self, text: &str) {
        match self.file {
            Some(_) => eprint!("{text}"),
            None => self.queue.push(text.as_bytes()),
        }
    }

    /// Waits a short time until the lines so far are written.
    pub(super) fn flush(&self) {
        self.queue.flush(FLUSH_MAX);
    }

    /// Opens the file again by its name, after it was renamed for rotation. On an error the old one stays in use.
    pub(super) fn reopen(&self) -> Result<(), Failure> {
        if let Some(file) = &self.file {
            let opened = open(&file.path)?;
            *file.open.lock().unwrap_or_else(PoisonError::into_inner) = opened;
        }
        Ok(())
    }
}

/// Tells in a line of JSON why the node ends; on stderr also where log lines go to a file.
pub(super) fn report(settings: &Settings, failure: Failure) -> Exit {
    if settings.log_file.0.is_some() {
        let stderr = fmt().event_format(JsonLine).with_writer(io::stderr).finish();
        tracing::subscriber::with_default(stderr, || failure.log());
    }
    failure.log()
}

/// Opens the file to append to; lines of earlier starts stay.
fn open(path: &Path) -> Result<Arc<File>, Failure> {
    OpenOptions::new().append(true).create(true).open(path).map(Arc::new).map_err(|error| {
        let at = path.display();
        let failure = Failure::usage(format!("log.file {at}: {error}"));
        match error.kind() {
            io::ErrorKind::NotFound => {
                failure.hint("its directory does not exist; create it first")
            }
            _ => failure.hint("name another with --log-file FILE"),
        }
    })
}
