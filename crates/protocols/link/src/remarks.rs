//! What a link tells operators about many things at once, in few sentences.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Names in one sentence.
const NAMED_MAX: usize = 10;

/// What a round has left as it is.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Outcome {
    /// What a link never copies.
    pub(crate) notes: Vec<String>,
    /// Where an application would see something else here than at the source.
    pub(crate) differences: Vec<String>,
}

impl Outcome {
    pub(crate) fn add(&mut self, other: Outcome) {
        self.notes.extend(other.notes);
        self.differences.extend(other.differences);
    }

    pub(crate) fn sentences(self) -> Vec<String> {
        [self.differences, self.notes].concat()
    }
}

/// Each remark is said once, with the names of what it is about.
#[derive(Default)]
pub(crate) struct Remarks(BTreeMap<String, BTreeSet<String>>);

impl Remarks {
    pub(crate) fn add(&mut self, name: &str, remark: impl ToString) {
        self.0.entry(remark.to_string()).or_default().insert(name.to_owned());
    }

    pub(crate) fn retain(&mut self, stays: impl Fn(&str) -> bool) {
        self.0.values_mut().for_each(|names| names.retain(|it| stays(it)));
    }

    /// `noun` says what the names are, such as "topic".
    pub(crate) fn sentences(&self, noun: &str) -> Vec<String> {
        let sentence = |(remark, names): (&String, &BTreeSet<String>)| {
            let ending = if names.len() == 1 { "" } else { "s" };
            Some(format!("{noun}{ending} {}: {remark}", some_of(names.clone())?))
        };
        self.0.iter().filter_map(sentence).collect()
    }
}

/// The first few names, and how many more there are. `None` if there are none.
pub(crate) fn some_of(names: BTreeSet<String>) -> Option<String> {
    let more = names.len().saturating_sub(NAMED_MAX);
    let named = Vec::from_iter(names.into_iter().take(NAMED_MAX)).join(", ");
    Some(if more > 0 { format!("{named} and {more} more") } else { named })
        .filter(|it| !it.is_empty())
}
