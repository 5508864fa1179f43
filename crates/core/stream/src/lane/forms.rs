//! A stream's logs other than that of its open segment: sealed segments, and copies in objects.

use std::sync::Arc;
use std::time::Duration;

use thetis_types::{Head, Home, Offset, OffsetRange, Profile, StreamId};
use thetis_wal::{Log, LogId};

use crate::materialize::{Copying, is_copied};
use crate::plan::Held;

/// A range of a stream in one engine.
#[derive(Clone)]
pub(crate) struct Form {
    pub(crate) held: Held,
    pub(crate) log: Arc<dyn Log>,
    /// The earlier part that has it, if it is not in this one.
    pub(crate) part: Option<StreamId>,
}

impl Form {
    /// `[start, end)` in `home`; empty where that ends before it starts.
    pub(crate) fn new(home: Home, start: Offset, end: Offset, log: Arc<dyn Log>) -> Form {
        Form { held: Held { home, range: OffsetRange::new(start.min(end), end) }, log, part: None }
    }

    /// The published range of `copy`.
    fn of(copy: &Copying) -> Form {
        let end = copy.log_end.min(copy.published.offset);
        Form::new(Home::Object, copy.held_from, end, copy.log.clone())
    }
}

/// A sealed segment whose copy in objects is not complete yet.
pub(crate) struct Unfinished {
    /// Its log in the journal.
    pub(crate) source: Arc<dyn Log>,
    /// Where it was sealed.
    pub(crate) head: Head,
    pub(crate) copy: Copying,
}

/// The forms of a stream that has more than one log.
pub(crate) struct Forms {
    /// Where the open segment begins.
    pub(crate) start: Offset,
    /// First offset that the open segment's own log still holds.
    pub(crate) held_from: Offset,
    /// The forms of sealed segments. Replaced as a whole, so that readers can share the list.
    pub(crate) sealed: Arc<[Form]>,
    /// The open segment's copy in objects, even if copying has stopped.
    pub(crate) copy: Option<Copying>,
    /// Oldest first. Each has its copy among the sealed forms, even while that is empty.
    pub(crate) unfinished: Vec<Unfinished>,
    /// The time for which the stream is scheduled on the agenda.
    pub(super) due: Option<Duration>,
}

impl Forms {
    /// The forms of a stream whose open segment begins at `start` and that has no other known log.
    pub(crate) fn from(start: Offset) -> Forms {
        Forms {
            start,
            held_from: start,
            sealed: Arc::new([]),
            copy: None,
            unfinished: Vec::new(),
            due: None,
        }
    }

    /// The open segment, which was written to `log` under `profile`, is sealed at `head`; the next begins there.
    pub(super) fn roll_over(&mut self, profile: Profile, log: Arc<dyn Log>, head: Head) {
        let copy = self.copy.take();
        // A segment without committed entries is dropped.
        if self.start < head.end {
            let mut sealed = self.sealed.to_vec();
            sealed.push(Form::new(profile.home(), self.held_from, head.end, log.clone()));
            sealed.extend(copy.as_ref().map(Form::of));
            self.sealed = sealed.into();
            if let Some(mut copy) = copy.filter(|_| is_copied(profile)) {
                // No acknowledgement waits for a sealed segment, so it is not read back.
                if let Some((point, _)) = copy.unread {
                    copy.publish(point, head.end);
                }
                self.unfinished.push(Unfinished { source: log, head, copy });
                self.follow_unfinished();
            }
        }
        (self.start, self.held_from) = (head.end, head.end);
    }

    /// The published range of the open segment's copy.
    pub(super) fn copied(&self) -> Option<Form> {
        self.copy.as_ref().map(Form::of)
    }

    /// The copies, oldest first, each with the head of its segment. `head` is that of the open one.
    pub(super) fn copies(&mut self, head: Head) -> impl Iterator<Item = (&mut Copying, Head)> {
        let sealed = self.unfinished.iter_mut().map(|it| (&mut it.copy, it.head));
        sealed.chain(self.copy.as_mut().map(|copy| (copy, head)))
    }

    /// The one of [`Forms::copies`] that has the number `id`.
    pub(super) fn copy_of(&mut self, id: LogId, head: Head) -> Option<(&mut Copying, Head)> {
        self.copies(head).find(|(copy, _)| copy.id == id)
    }

    /// Updates the sealed forms with the progress of unfinished copies, and drops the completed
    /// ones from `unfinished`.
    pub(crate) fn follow_unfinished(&mut self) {
        for Unfinished { copy, .. } in &self.unfinished {
            let others = self.sealed.iter().filter(|form| !Arc::ptr_eq(&form.log, &copy.log));
            self.sealed = others.cloned().chain([Form::of(copy)]).collect();
        }
        self.unfinished.retain(|it| it.copy.published.offset < it.head.end);
    }

    /// Removes and returns the chosen sealed forms that lie wholly below `before` and will not grow
    /// past it.
    pub(super) fn take_below(
        &mut self,
        before: Offset,
        is_chosen: impl Fn(&Form) -> bool,
    ) -> Vec<Form> {
        self.unfinished.retain(|it| it.head.end > before);
        let grows =
            |form: &Form| self.unfinished.iter().any(|it| Arc::ptr_eq(&it.copy.log, &form.log));
        let is_taken =
            |form: &Form| is_chosen(form) && form.held.range.end <= before && !grows(form);
        let (taken, left): (Vec<_>, Vec<_>) = self.sealed.iter().cloned().partition(is_taken);
        if !taken.is_empty() {
            self.sealed = left.into();
        }
        taken
    }

    /// Removes the sealed forms that lie wholly below `before`. Returns them and the remaining
    /// forms.
    pub(super) fn bury(&mut self, before: Offset) -> (Vec<Form>, Vec<Form>) {
        (self.take_below(before, |_| true), self.all().collect())
    }

    /// All forms except the open segment's own log.
    pub(super) fn all(&self) -> impl Iterator<Item = Form> {
        self.sealed.iter().cloned().chain(self.copied())
    }
}
