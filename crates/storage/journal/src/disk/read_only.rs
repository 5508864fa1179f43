//! A disk on which a journal opens for reading only. Unlike a [snapshot](crate::JournalSnapshot) it works on any disk, but
//! nothing may write there meanwhile.

use std::any::Any;
use std::io::{self, ErrorKind, IoSlice};
use std::ops::Range;
use std::sync::Arc;

use super::{Disk, File, IoChoice, IoPath, Promise};

/// Reads another disk. What a recovery would remove or truncate stays as it is.
pub struct ReadOnlyDisk(pub Arc<dyn Disk>);

struct ReadOnlyFile(Arc<dyn File>);

pub(crate) fn read_only<T>() -> io::Result<T> {
    Err(ErrorKind::ReadOnlyFilesystem.into())
}

impl Disk for ReadOnlyDisk {
    fn is_read_only(&self) -> bool {
        true
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(ReadOnlyFile(self.0.open(name)?)))
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn create(&self, _: &str, _: u64) -> io::Result<Arc<dyn File>> {
        read_only()
    }

    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        read_only()
    }

    fn sync_dir(&self) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self) -> io::Result<Box<dyn Any + Send + Sync>> {
        Ok(Box::new(()))
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(u64::MAX)
    }

    fn choose_io(&self, _: IoChoice) -> io::Result<IoPath> {
        Ok(IoPath { direct: false, why: "the journal is opened read-only".to_owned() })
    }

    fn random(&self) -> u64 {
        0
    }
}

impl File for ReadOnlyFile {
    fn read_at(&self, into: &mut [u8], at: u64) -> io::Result<()> {
        self.0.read_at(into, at)
    }

    fn will_read(&self, range: Range<u64>) {
        self.0.will_read(range);
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn truncate(&self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn write_at(&self, _: &[IoSlice<'_>], _: u64, _: Promise) -> io::Result<()> {
        read_only()
    }

    fn sync(&self) -> io::Result<()> {
        read_only()
    }
}
