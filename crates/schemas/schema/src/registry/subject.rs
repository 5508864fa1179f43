//! The names of subjects and contexts, and the topic whose ACLs guard a subject.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Error;
use super::limits::NAME_BYTES_MAX;

/// A subject in its context. Without a name it stands for the context itself. The default is the default context.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(from = "(String, String)", into = "(String, String)")]
pub struct Subject {
    context: Arc<str>,
    name: Arc<str>,
}

impl Subject {
    /// Reads `NAME`, `:.CONTEXT:NAME` or `:.CONTEXT:`.
    ///
    /// # Errors
    /// It is too long, or has control characters.
    pub fn parse(text: &str) -> Result<Subject, Error> {
        Subject::default().resolve(text)
    }

    /// As [`Subject::parse`], but a name without a context is in the context of this subject.
    ///
    /// # Errors
    /// As [`Subject::parse`].
    pub fn resolve(&self, text: &str) -> Result<Subject, Error> {
        let (context, name) = match text.strip_prefix(":.") {
            Some(rest) => rest.split_once(':').unwrap_or((rest, "")),
            None => (&*self.context, text),
        };
        let bytes = context.len().max(name.len());
        if bytes > NAME_BYTES_MAX {
            let why = format!("a name has {bytes} bytes; use at most {NAME_BYTES_MAX}");
            return Err(Error::InvalidSubject(why));
        }
        if text.contains(char::is_control) {
            return Err(Error::InvalidSubject(format!(
                "{text:?} has a control character; remove it"
            )));
        }
        Ok(Subject { context: context.into(), name: name.into() })
    }

    /// The subject under which serializers register the keys or the values of a topic.
    #[must_use]
    pub fn of_topic(topic: &str, is_key: bool) -> Subject {
        let part = if is_key { "key" } else { "value" };
        Subject { context: Arc::default(), name: format!("{topic}-{part}").into() }
    }

    /// The topic whose ACLs guard it, in any context.
    #[must_use]
    pub fn topic(&self) -> &str {
        let topic = self.name.strip_suffix("-value").or_else(|| self.name.strip_suffix("-key"));
        topic.unwrap_or(&self.name)
    }

    /// The name of its context, without the dot; empty for the default context.
    #[must_use]
    pub fn context(&self) -> &str {
        &self.context
    }

    /// Its name within the context.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether it stands for a whole context.
    #[must_use]
    pub fn is_context(&self) -> bool {
        self.name.is_empty()
    }

    /// It comes after all of the default context, and before all others.
    pub(super) fn first_of_other_contexts() -> Subject {
        Subject { context: "\0".into(), name: "".into() }
    }

    /// The context that it is in.
    #[must_use]
    pub fn whole_context(&self) -> Subject {
        Subject { context: self.context.clone(), name: Arc::default() }
    }

    /// Where its settings and its mode come from, the nearest first.
    pub(super) fn scopes(&self) -> [Subject; 4] {
        let global = Subject { context: "__GLOBAL".into(), name: Arc::default() };
        [self.clone(), self.whole_context(), Subject::default(), global]
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.context.is_empty() || self.is_context() || self.name.starts_with(":.") {
            write!(f, ":.{}:", self.context)?;
        }
        f.write_str(&self.name)
    }
}

impl From<(String, String)> for Subject {
    fn from((context, name): (String, String)) -> Subject {
        Subject { context: context.into(), name: name.into() }
    }
}

impl From<Subject> for (String, String) {
    fn from(subject: Subject) -> (String, String) {
        (subject.context.to_string(), subject.name.to_string())
    }
}
