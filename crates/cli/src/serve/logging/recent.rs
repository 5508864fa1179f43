//! Hands log lines to the API's list of recent events.

use thetis::SystemClock;
use thetis_admin::api::events::{Events, Level};
use thetis_types::clock::Clock as _;
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::fmt::FormatFields as _;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::layer::Context;

use super::format::TextFields;

pub(super) struct Recent(pub(super) Events);

impl<S: Subscriber> Layer<S> for Recent {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let level = match *event.metadata().level() {
            _ if event.metadata().target() == thetis_access::audit::TARGET => Level::Audit,
            // It calls each retry an error. What matters of that, the node reports itself.
            _ if event.metadata().target().starts_with("openraft") => return,
            tracing::Level::ERROR => Level::Error,
            tracing::Level::WARN => Level::Warning,
            tracing::Level::INFO => Level::Info,
            _ => return,
        };
        let mut line = String::new();
        let is_written = TextFields.format_fields(Writer::new(&mut line), event).is_ok();
        if is_written && !is_routine(level, &line) {
            self.0.add(SystemClock::default().wall_ms(), level, &line);
        }
    }
}

/// Such lines come with every connection, and would push the others out.
fn is_routine(level: Level, line: &str) -> bool {
    match level {
        Level::Audit if line.starts_with("login ") => line.ends_with(" outcome=\"ok\""),
        Level::Audit => {
            line.starts_with("left out ") && line.contains(" event=\"login\" failed=false ")
        }
        Level::Info => line.starts_with("connection closed "),
        Level::Warning | Level::Error => false,
    }
}
