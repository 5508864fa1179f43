//! Log lines, as text or JSON, on stderr or in a file. Owns where they are written, and no wording. Which ones is in
//! `levels`, how they look in `format`.

mod format;
mod levels;
mod recent;

use std::fs::{File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use thetis_admin::api::events::Events;
use thetis_node::config::settings::Settings;
use thetis_node::config::value::LogFormat;
use tracing_subscriber::fmt;
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::exit::{Exit, Failure};
use format::{JsonLine, TextFields};
use levels::Levels;

/// What can be changed of the log while the node runs.
pub(super) struct Log {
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
    let (writer, has_colours) = match file.clone() {
        Some(file) => {
            let current =
                move || Arc::clone(&file.open.lock().unwrap_or_else(PoisonError::into_inner));
            (BoxMakeWriter::new(current), false)
        }
        None => (BoxMakeWriter::new(io::stderr), io::IsTerminal::is_terminal(&io::stderr())),
    };
    // A failed write is reported on stderr, which panics if that is what failed, as after a terminal was closed.
    let lines = fmt::layer().with_writer(writer).log_internal_errors(file.is_some());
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
    Ok(Log { levels: Arc::new(levels), file })
}

impl Log {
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
