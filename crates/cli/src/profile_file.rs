//! The file of saved profiles. Owns its place and form, and that only its owner can read it.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use crate::exit::Failure;

/// How to reach one cluster: the values of the flags of these names.
#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Profile {
    pub(crate) server: Option<String>,
    pub(crate) admin: Option<String>,
    pub(crate) tls_ca: Option<PathBuf>,
    pub(crate) login: Option<PathBuf>,
}

/// The content of the file.
#[derive(Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Saved {
    /// The profile of commands that name none.
    pub(crate) current: Option<String>,
    #[serde(default)]
    pub(crate) profiles: BTreeMap<String, Profile>,
}

/// `None` for a user without a home, as in some containers.
fn path() -> Option<PathBuf> {
    let directory = |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
    let base = directory("XDG_CONFIG_HOME").or_else(|| Some(directory("HOME")?.join(".config")))?;
    Some(base.join("thetis/profiles.toml"))
}

impl Saved {
    /// Reads the file; without one there are no profiles.
    pub(crate) fn read() -> Result<Saved, Failure> {
        let Some(path) = path().filter(|path| path.exists()) else { return Ok(Saved::default()) };
        let unusable = |why: String| {
            Failure::usage(format!("{}: {why}", path.display()))
                .hint("correct the file, or delete it and save the profiles again")
        };
        let text = thetis_input::encoding::read(&path).map_err(|it| unusable(it.to_string()))?;
        toml::from_str(&text).map_err(|error| {
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            unusable(format!("line {}: {}", before.split('\n').count(), error.message()))
        })
    }

    /// Replaces the file in one step.
    pub(crate) fn write(&self) -> Result<(), Failure> {
        let path = path().ok_or_else(|| {
            Failure::usage("there is no directory for profiles")
                .hint("set HOME or XDG_CONFIG_HOME to an absolute path")
        })?;
        // A link to the file stays a link.
        let path = path.canonicalize().unwrap_or(path);
        self.write_to(&path).map_err(|error| Failure::on_path("write", &path, &error))
    }

    fn write_to(&self, path: &Path) -> io::Result<()> {
        let directory = path.parent().unwrap_or(path);
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        // It has the mode 0600.
        let mut file = NamedTempFile::new_in(directory)?;
        file.write_all(toml::to_string(self).map_err(io::Error::other)?.as_bytes())?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        Ok(())
    }

    /// The profile `name`.
    pub(crate) fn get(&self, name: &str) -> Result<&Profile, Failure> {
        self.profiles.get(name).ok_or_else(|| {
            let names = Vec::from_iter(self.profiles.keys().map(String::as_str));
            let hint = if name.to_ascii_uppercase().contains("WAL") {
                format!("the storage profile of a topic is a setting: --set thetis.profile={name}")
            } else if names.is_empty() {
                format!("save it with `thetis profile set {name} --server HOST:PORT`")
            } else {
                format!("the saved profiles are {}", names.join(", "))
            };
            Failure::usage(format!("there is no saved profile {name:?}")).hint(hint)
        })
    }
}

/// The profile `name`, or else the current one, with its name.
pub(crate) fn find(name: Option<String>) -> Result<Option<(String, Profile)>, Failure> {
    let saved = Saved::read()?;
    let Some(name) = name.or_else(|| saved.current.clone()) else { return Ok(None) };
    let profile = saved.get(&name)?.clone();
    Ok(Some((name, profile)))
}
