//! The audit trail (docs/operations/audit.md): logins, denials and changes of all protocols, as log events with one target.
//! Owns their fields, and how many of them a client can cause.

use std::collections::HashMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_types::thread;

use crate::rights::Protocol;

/// The target of the log events.
pub const TARGET: &str = "audit";

/// The time for which lines are counted.
const WINDOW: Duration = Duration::from_secs(60);

/// Bytes of a field; the rest is cut off.
const FIELD_BYTES_MAX: usize = 1200;

/// Sources of each class that are counted apart in a window; the others are counted together.
const SOURCES_MAX: usize = 2_000;

/// Words that make a text too likely to hold a secret.
const SECRET_WORDS: [&str; 9] = [
    "passw",
    "secret",
    "token",
    "credential",
    "authentication",
    "jaas",
    "private",
    "keystore",
    "apikey",
];

/// Kinds of events. Each has limits of its own, so that a flood of one kind hides none of another.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Class {
    Login,
    FailedLogin,
    Denial,
    Change,
    FailedChange,
    /// Of a user, an ACL or a quota. Tools make them by the thousand.
    AccessChange,
}

impl Class {
    /// Lines in a window: of one source, and of all.
    fn lines_max(self) -> (u64, u64) {
        match self {
            Class::Login => (1, 2_000),
            Class::FailedLogin | Class::Denial | Class::FailedChange => (100, 2_000),
            Class::Change => (1_000, 10_000),
            Class::AccessChange => (20_000, 40_000),
        }
    }

    fn event(self) -> &'static str {
        match self {
            Class::Login | Class::FailedLogin => "login",
            Class::Denial => "denial",
            Class::Change | Class::FailedChange | Class::AccessChange => "change",
        }
    }
}

/// One line.
pub(crate) struct Event {
    pub(crate) class: Class,
    pub(crate) protocol: Protocol,
    pub(crate) user: String,
    /// The user through whom `user` is connected.
    pub(crate) proxy: Option<String>,
    /// Whether `user` comes from a token of the identity provider. A login says so in `operation`.
    pub(crate) has_token: bool,
    pub(crate) address: String,
    pub(crate) operation: &'static str,
    pub(crate) resource: String,
    pub(crate) outcome: &'static str,
    pub(crate) detail: String,
}

/// Who causes events, and with what.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Source {
    protocol: Protocol,
    user: String,
    address: String,
    operation: &'static str,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
struct Count {
    written: u64,
    left_out: u64,
}

/// The events of one class in one window. The source `None` stands for all beyond [`SOURCES_MAX`].
#[derive(Default)]
struct Counts {
    written: u64,
    sources: HashMap<Option<Source>, Count>,
}

impl Counts {
    /// Counts an event; returns whether it is written.
    fn admit(&mut self, event: &Event) -> bool {
        // A client that fails to log in can say another name each time.
        let user = if event.class == Class::FailedLogin { "" } else { cut(&event.user) };
        let source = Some(Source {
            protocol: event.protocol,
            user: user.to_owned(),
            address: event.address.clone(),
            operation: event.operation,
        });
        let has_room = self.sources.len() < SOURCES_MAX || self.sources.contains_key(&source);
        let count = self.sources.entry(source.filter(|_| has_room)).or_default();
        let (own_max, all_max) = event.class.lines_max();
        let is_written = count.written < own_max && self.written < all_max;
        if is_written {
            count.written += 1;
            self.written += 1;
        } else {
            count.left_out += 1;
        }
        is_written
    }
}

/// The trail of one node.
#[derive(Default)]
pub(crate) struct Audit {
    /// Empty between windows: the first event opens one.
    window: Mutex<HashMap<Class, Counts>>,
}

impl Audit {
    pub(crate) fn write(self: &Arc<Self>, event: &Event) {
        if !tracing::enabled!(target: TARGET, tracing::Level::INFO) {
            return;
        }
        let mut window = self.window.lock();
        let opens = window.is_empty();
        let is_written = window.entry(event.class).or_default().admit(event);
        drop(window);
        if is_written {
            tracing::info!(
                target: TARGET,
                protocol = event.protocol.name(),
                user = cut(&event.user),
                proxy = event.proxy.as_deref().map(cut),
                via = event.has_token.then_some("token"),
                address = event.address.as_str(),
                operation = event.operation,
                resource = cut(&event.resource),
                outcome = event.outcome,
                detail = Some(cut(&event.detail)).filter(|it| !it.is_empty()),
                "{}",
                event.class.event()
            );
        }
        if opens {
            self.close_later();
        }
    }

    fn close_later(self: &Arc<Self>) {
        let audit = Arc::downgrade(self);
        let close = move || {
            thread::sleep(WINDOW);
            if let Some(audit) = audit.upgrade() {
                audit.close();
            }
        };
        if thread::Builder::new().name("audit".to_owned()).spawn(close).is_err() {
            // A window that never ends would silence the trail.
            self.close();
        }
    }

    /// Ends the window, and tells what was left out in it.
    fn close(&self) {
        let window = std::mem::take(&mut *self.window.lock());
        for (class, counts) in window {
            for (source, count) in counts.sources.iter().filter(|(_, it)| it.left_out > 0) {
                let source = source.as_ref();
                tracing::info!(
                    target: TARGET,
                    protocol = source.map(|it| it.protocol.name()),
                    user = source.map(|it| it.user.as_str()),
                    address = source.map(|it| it.address.as_str()),
                    operation = source.map(|it| it.operation),
                    event = class.event(),
                    failed = matches!(class, Class::FailedLogin | Class::FailedChange),
                    count = count.left_out,
                    "left out"
                );
            }
        }
    }
}

impl Drop for Audit {
    fn drop(&mut self) {
        self.close();
    }
}

/// A change that is under way. Its line is written when it is dropped, so a client that hangs up at the right moment does
/// not escape the trail: the outcome is `unknown` then.
#[must_use = "it is recorded with an unknown outcome when it is dropped"]
pub struct Entry(pub(crate) Option<(Arc<Audit>, Event)>);

impl Entry {
    /// Says what is changed.
    pub fn detail(mut self, detail: impl Display) -> Entry {
        if let Some((_, event)) = &mut self.0 {
            event.detail = cut(&detail.to_string()).to_owned();
        }
        self
    }

    /// Records the change, with the reason if it has failed.
    pub fn end(mut self, failure: Option<impl Display>) {
        let Some((_, event)) = &mut self.0 else { return };
        event.outcome = "ok";
        if let Some(why) = failure {
            let between = if event.detail.is_empty() { "" } else { ": " };
            event.detail = format!("{}{between}{why}", event.detail);
            event.class = Class::FailedChange;
            event.outcome = "failed";
        }
    }

    /// Records it as it is.
    pub(crate) fn write(self) {
        drop(self);
    }

    /// Records nothing, since nothing was to be changed after all.
    pub fn discard(mut self) {
        self.0 = None;
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        if let Some((audit, event)) = &self.0 {
            audit.write(event);
        }
    }
}

/// `name=value` for the detail of a change. The value is hidden if either looks as if it held a secret.
#[must_use]
pub fn setting(name: &str, value: &str) -> String {
    let (name, value) = (cut(name), cut(value));
    let text = format!("{name}={value}");
    let letters = text.to_ascii_lowercase().replace(['_', '-', '.'], "");
    let is_secret = SECRET_WORDS.iter().any(|word| letters.contains(word));
    if is_secret { format!("{name}=(hidden)") } else { text }
}

/// As much of a client's text as a field takes.
pub(crate) fn cut(text: &str) -> &str {
    &text[..text.floor_char_boundary(FIELD_BYTES_MAX)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(class: Class, user: &str, address: &str) -> Event {
        Event {
            class,
            protocol: Protocol::Text,
            user: user.to_owned(),
            proxy: None,
            has_token: false,
            address: address.to_owned(),
            operation: "AUTH",
            resource: String::new(),
            outcome: "failed",
            detail: String::new(),
        }
    }

    #[test]
    fn one_client_gets_its_share_of_lines_under_whatever_names_and_hides_no_other() {
        let mut counts = Counts::default();
        let mut fail =
            |user: &str, address| counts.admit(&event(Class::FailedLogin, user, address));
        assert_eq!((0..5_000).filter(|user| fail(&user.to_string(), "a")).count(), 100);
        assert!(fail("alice", "b"));
        assert!(counts.sources.values().any(|it| *it == Count { written: 100, left_out: 4_900 }));
    }

    #[test]
    fn many_clients_are_bounded_in_lines_and_memory_and_all_are_counted() {
        let mut counts = Counts::default();
        let deny = |at: &u64| counts.admit(&event(Class::Denial, "a", &(at / 2).to_string()));
        assert_eq!((0..10_000).filter(deny).count(), 2_000);
        assert_eq!(counts.sources.len(), SOURCES_MAX + 1);
        assert_eq!(counts.sources.values().map(|it| it.left_out).sum::<u64>(), 8_000);
    }

    #[test]
    fn secrets_are_hidden_and_long_texts_cut() {
        assert_eq!(setting("retention.ms", "7"), "retention.ms=7");
        assert_eq!(setting("ssl.key.Password", "x"), "ssl.key.Password=(hidden)");
        assert_eq!(setting("body", r#"{"s3Secret":"x"}"#), "body=(hidden)");
        assert_eq!(cut(&format!("a{}", "é".repeat(1_000))).len(), FIELD_BYTES_MAX - 1);
    }
}
