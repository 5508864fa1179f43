//! Where an open file belongs: under its name, in a directory that has its own name in the data directory.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use thetis_os::{Directory, FileId, LostName};

/// The data directory, and the name that the journal's directory has in it. The data directory may move as a whole,
/// because the journal then stays beside its metadata.
pub(super) struct Parent {
    directory: Directory,
    name: PathBuf,
}

impl Parent {
    pub(super) fn of(journal: &Directory) -> io::Result<Arc<Parent>> {
        let (directory, name) = journal.hold_parent()?;
        Ok(Parent::new(directory, name))
    }

    pub(super) fn new(directory: Directory, name: PathBuf) -> Arc<Parent> {
        Arc::new(Parent { directory, name })
    }
}

/// Finds an open file again by its name.
pub struct Place {
    pub(super) parent: Arc<Parent>,
    pub(super) id: FileId,
}

impl Place {
    /// Checks both names with one system call. Returns the length of the file, if it is known.
    pub(crate) fn check(&self, name: &str) -> Result<Option<u64>, LostName> {
        self.parent.directory.check_name(&self.parent.name.join(name), self.id)
    }

    /// The path of the file, for messages.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.parent.directory.path().join(&self.parent.name).join(name)
    }
}
