//! The numbers that a leader gives its files for one session.

use std::collections::{BTreeMap, HashMap};

/// The files of the directory, and the numbers by which replicas know them.
#[derive(Default)]
pub(crate) struct Names {
    last: u64,
    numbers: BTreeMap<String, u64>,
    names: HashMap<u64, String>,
}

impl Names {
    pub(crate) fn add(&mut self, name: &str) -> u64 {
        self.last += 1;
        self.put(self.last, name);
        self.last
    }

    /// Gives a file this name, replacing any other file of that name.
    pub(crate) fn put(&mut self, file: u64, name: &str) {
        self.remove(name);
        if let Some(before) = self.names.insert(file, name.to_owned()) {
            self.numbers.remove(&before);
        }
        self.numbers.insert(name.to_owned(), file);
    }

    pub(crate) fn remove(&mut self, name: &str) {
        if let Some(file) = self.numbers.remove(name) {
            self.names.remove(&file);
        }
    }

    /// The file's number. It is zero for a file that belongs to this node alone; replicas ignore changes to file zero.
    pub(crate) fn number(&self, name: &str) -> u64 {
        self.numbers.get(name).copied().unwrap_or(0)
    }

    /// The number that the next file gets.
    pub(crate) fn next(&self) -> u64 {
        self.last + 1
    }

    /// All files, oldest first. The names of journal files sort by age.
    pub(crate) fn all(&self) -> impl Iterator<Item = (u64, &str)> {
        self.numbers.iter().map(|(name, number)| (*number, name.as_str()))
    }

    pub(crate) fn name(&self, number: u64) -> Option<&str> {
        self.names.get(&number).map(String::as_str)
    }
}
