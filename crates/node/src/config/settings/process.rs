//! The settings of maintenance and the log.

macro_rules! rows {
    ($($earlier:tt)*) => { settings! {
        $($earlier)*

        /// Time between two rounds of maintenance: retention, compaction, merging objects, reclaiming space.
        maintenance_interval: Duration {
            key: "maintenance.interval", flag: "maintenance-interval", default: "30s",
            alias: ("upkeep.interval", "upkeep-interval"),
            within: (Duration::from_millis(100), Duration::from_secs(3_600)),
        }

        /// File that log lines are appended to instead of stderr. It is created if its directory exists,
        /// and reopened on SIGHUP.
        log_file: OptionalFile { key: "log.file", flag: "log-file", default: "" }

        /// How log lines look.
        log_format: LogFormat { key: "log.format", flag: "log-format", default: "text" }

        /// The least severe log line that is written.
        log_level: LogLevel { key: "log.level", flag: "log-level", default: "info" }
    } };
}

pub(super) use rows;
