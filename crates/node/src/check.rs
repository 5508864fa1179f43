//! Finds what a start would refuse, without listening, connecting or writing. Files are read by the functions that read them
//! at a start; this owns only the list of those, and the checks that stand in for binding and creating.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{Access, access};
use thetis::SystemClock;

use crate::config::Config;
use crate::config::value::{Address, Value as _};
use crate::reload::Reloads;
use crate::services::{kafka, pulsar, registry, tables, text};
use crate::socket::{ClientCertificates, tls};
use crate::storage::clustered::is_clustered;
use crate::storage::{journal_of, journals_in};
use crate::{Error, port};

/// All problems of settings that are well-formed. Warnings go to the log. Blocks.
#[must_use]
pub fn check(config: &Config) -> Vec<Error> {
    let (settings, reloads) = (&config.settings, &Reloads::default());
    let text_files = (&settings.text_tls_certificate_file, &settings.text_tls_key_file);
    let admin_files = (&settings.admin_tls_certificate_file, &settings.admin_tls_key_file);
    let mut outcomes = vec![
        directory("data.dir", &settings.data_dir),
        tables::check(settings),
        settings.log_file.0.as_deref().map_or(Ok(()), log_file),
        distinct_ports(config),
        kafka::kafka_listener(settings, reloads).map(drop),
        kafka::principal_mapping(settings).map(drop),
        tls(reloads, "the text listener", text_files, ClientCertificates::None).map(drop),
        tls(reloads, "the admin listener", admin_files, ClientCertificates::None).map(drop),
        text::token(settings, reloads).map(drop),
        pulsar::check_cluster_name(settings),
        pulsar::certificate(settings, reloads).map(drop),
        pulsar::token_keys(settings, reloads, Arc::new(SystemClock::default())).map(drop),
        registry::certificate(settings, reloads).map(drop),
        port::check(settings, reloads, is_clustered(settings)),
    ];
    outcomes.extend(crate::access::check(settings, reloads));
    for listener in &settings.kafka_listeners.0 {
        outcomes
            .push(kafka::further_listener(settings, listener, &listener.listen, reloads).map(drop));
    }
    outcomes.into_iter().filter_map(Result::err).collect()
}

pub(crate) fn directory(key: &str, path: &Path) -> Result<(), Error> {
    creatable_directory(path).map_err(|error| unwritable(key, path, &error).explain_access(&error))
}

/// A node creates the directory, and those above it.
fn creatable_directory(path: &Path) -> io::Result<()> {
    writable_directory(path.ancestors().find(|it| it.exists()).unwrap_or(Path::new(".")))
}

/// Asks the file system whether this user may write a node's storage. The storage layers keep only the text of their
/// errors. Other entries of the data directory, such as `lost+found`, may belong to anybody.
pub(crate) fn storage_access(data: &Path, objects_url: Option<&str>) -> io::Result<()> {
    creatable_directory(data)?;
    let mut files = vec![data.join(thetis_meta::EMBEDDED_FILE), data.join(thetis_raft::LOG_FILE)];
    // A first start opens the bucket before it creates the data directory.
    let shards = if data.exists() { journals_in(data)? } else { Vec::new() };
    for shard in shards {
        let journal = data.join(journal_of(shard));
        writable_directory(&journal)?;
        files.extend(journal.read_dir()?.flatten().map(|entry| entry.path()));
    }
    for file in files.iter().filter(|file| file.exists()) {
        access(file, Access::READ_OK | Access::WRITE_OK)?;
    }
    let objects = objects_url.and_then(|url| url.strip_prefix("file://"));
    objects.map_or(Ok(()), |path| bucket_access(Path::new(path)))
}

/// Checks the upper levels of a directory of objects, which is where a start reads and writes.
fn bucket_access(root: &Path) -> io::Result<()> {
    const ENTRIES_MAX: usize = 10_000;
    creatable_directory(root)?;
    let mut paths = vec![root.to_owned()];
    for next in 0..ENTRIES_MAX {
        let Some(path) = paths.get(next) else { break };
        if path.is_dir() {
            writable_directory(path)?;
            let entries = path.read_dir()?.flatten().filter(|it| it.file_name() != "lost+found");
            paths.extend(entries.take(ENTRIES_MAX - paths.len()).map(|it| it.path()));
        } else if path.exists() {
            access(path, Access::READ_OK)?;
        }
    }
    Ok(())
}

/// A node creates the file, but not its directory.
fn log_file(path: &Path) -> Result<(), Error> {
    let outcome = match path.metadata() {
        Ok(found) if found.is_dir() => Err(io::ErrorKind::IsADirectory.into()),
        Ok(_) => access(path, Access::WRITE_OK).map_err(io::Error::from),
        Err(_) => writable_directory(path.parent().unwrap_or(path)),
    };
    outcome.map_err(|error| unwritable("log.file", path, &error))
}

fn writable_directory(path: &Path) -> io::Result<()> {
    // With the dot, a file fails, and an empty path is the working directory.
    Ok(access(path.join("."), Access::WRITE_OK)?)
}

fn unwritable(key: &str, path: &Path, error: &io::Error) -> Error {
    Error::settings(format!("{key} {}: {error}", path.display()))
        .hint("name a place where this user can write")
}

fn distinct_ports(config: &Config) -> Result<(), Error> {
    let listeners = config.chosen.iter().filter(|it| it.setting.name.key.ends_with("listen"));
    let own =
        listeners.filter_map(|it| Some((it.setting.name.key, Address::parse(&it.text).ok()?)));
    let further = config.settings.kafka_listeners.0.iter();
    let all = own.chain(further.map(|it| ("kafka.listeners", it.listen.clone())));
    let mut seen: Vec<(&str, Address)> = Vec::new();
    for (key, address) in all.filter(|(_, address)| address.port != 0) {
        let overlaps = |other: &Address| {
            let is_one_family = address.host.contains(':') == other.host.contains(':');
            let is_everywhere =
                is_one_family && (address.is_unspecified() || other.is_unspecified());
            other.port == address.port && (other.host == address.host || is_everywhere)
        };
        if let Some((other, _)) = seen.iter().find(|(_, other)| overlaps(other)) {
            let why = format!("{other} and {key} both have the port {}", address.port);
            return Err(Error::settings(why).hint("give each listener its own"));
        }
        seen.push((key, address));
    }
    Ok(())
}
