//! Decides on deletions, and on changes of settings and modes.

use thetis_types::thread;

use super::commit::Change;
use super::index::By;
use super::limits::CONFIG_BYTES_MAX;
use super::records::Record;
use super::{Config, Error, Mode, RECENT, Subject, Version, View, Which};

impl View<'_> {
    /// Deletes one version or all, and returns their numbers. The id of a soft-deleted version still resolves. With its last
    /// live version a subject loses its settings and its mode, except during an import. Blocks.
    ///
    /// # Errors
    /// As [`View::deletable`], or metadata failed.
    pub fn delete(
        &self,
        subject: &Subject,
        which: Option<Which>,
        is_permanent: bool,
    ) -> Result<Vec<u32>, Error> {
        let numbers = self.registry.change(|| {
            let numbers = self.deletable(subject, which, is_permanent)?;
            let is_chosen = |it: &Version| numbers.binary_search(&it.number).is_ok();
            let mut record = Record::clone(&self.record(subject));
            let has_ended = if is_permanent {
                record.versions.retain(|it| !is_chosen(it));
                record.versions.is_empty()
            } else {
                record.versions.iter_mut().for_each(|it| it.is_deleted |= is_chosen(it));
                record.listed(false).next().is_none()
            };
            if has_ended && self.mode(subject) != Mode::Import {
                (record.config, record.mode) = (None, None);
            }
            Ok((numbers, Some(record.into())))
        })?;
        if is_permanent {
            // An import may now give the ids to other schemas, so every node must have forgotten them.
            thread::sleep(RECENT);
        }
        Ok(numbers)
    }

    /// The numbers of the versions that [`View::delete`] would delete.
    ///
    /// # Errors
    /// There are none, they are not soft-deleted yet, another version refers to one, or the mode forbids it.
    pub fn deletable(
        &self,
        subject: &Subject,
        which: Option<Which>,
        is_permanent: bool,
    ) -> Result<Vec<u32>, Error> {
        let mut chosen = match which {
            None => self.versions(subject, true)?,
            Some(which) => {
                vec![self.version(subject, which, is_permanent || which != Which::Latest)?]
            }
        };
        self.check_writable(subject)?;
        let number = which.and(chosen.first()).map(|it| it.number);
        match (is_permanent, chosen.iter().all(|it| it.is_deleted)) {
            (true, false) => return Err(Error::NotSoftDeleted(subject.clone(), number)),
            (false, true) => return Err(Error::SoftDeleted(subject.clone(), number)),
            _ => chosen.retain(|it| it.is_deleted == is_permanent),
        }
        // A soft-deleted version is still read by its id, and needs its references for that.
        let blocks = |it: &&Version| {
            (is_permanent || !it.is_deleted) && (which.is_some() || it.subject != *subject)
        };
        let index = self.registry.index.read();
        for Version { number, .. } in &chosen {
            if let Some(referrer) = index.find(By::Target(subject.clone(), *number)).find(blocks) {
                let who = match self.may_list(&referrer.subject) {
                    true => format!("version {} of '{}'", referrer.number, referrer.subject),
                    false => format!("the schema with id {}", referrer.id),
                };
                let how = if is_permanent { " permanently" } else { "" };
                let why = format!("{who}; delete that{how} first");
                return Err(Error::Referenced(subject.clone(), *number, why));
            }
        }
        Ok(chosen.iter().map(|it| it.number).collect())
    }

    /// Changes the settings that `config` has, or removes all, for a subject or a context. Blocks.
    ///
    /// # Errors
    /// The mode or a limit forbids it, or metadata failed.
    pub fn set_config(&self, subject: &Subject, config: Option<&Config>) -> Result<(), Error> {
        self.update(subject, |record| {
            self.check_writable(subject)?;
            let old = *record.config.take().unwrap_or_default();
            record.config = config.map(|new| Box::new(new.clone().or(old)));
            let bytes = serde_json::json!(record.config).to_string().len();
            if bytes > CONFIG_BYTES_MAX {
                return Err(Error::TooLarge(format!(
                    "the settings have {bytes} bytes; use at most {CONFIG_BYTES_MAX}"
                )));
            }
            Ok(())
        })
    }

    /// Sets or removes the level of a subject or a context, and keeps its other settings. Blocks.
    ///
    /// # Errors
    /// The mode forbids it, or metadata failed.
    pub fn set_level(&self, subject: &Subject, level: Option<crate::Level>) -> Result<(), Error> {
        self.update(subject, |record| {
            self.check_writable(subject)?;
            record.config.get_or_insert_default().compatibility = level;
            record.config.take_if(|it| **it == Config::default());
            Ok(())
        })
    }

    /// Sets or removes the mode of a subject or a context. Blocks.
    ///
    /// # Errors
    /// An import would begin among live versions without `force`, or metadata failed.
    pub fn set_mode(
        &self,
        subject: &Subject,
        mode: Option<Mode>,
        force: bool,
    ) -> Result<(), Error> {
        let is_within = |it: &Subject| it.scopes().contains(subject);
        self.update(subject, |record| {
            let begins_import = mode == Some(Mode::Import) && self.mode(subject) != Mode::Import;
            if begins_import && !force && View::of(self.registry).subjects(false).iter().any(is_within) {
                return Err(Error::NotPermitted(format!(
                    "Cannot import into '{subject}', whose mode applies to existing schemas; add force=true, or import into an empty context"
                )));
            }
            record.mode = mode;
            Ok(())
        })
    }

    /// Has the context of `subject` give new schemas only ids above `id`. An import may still use the others. Blocks.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn retire_ids(&self, subject: &Subject, id: u32) -> Result<(), Error> {
        self.update(&subject.whole_context(), |record| {
            record.retired_id = record.retired_id.max(id);
            Ok(())
        })
    }

    pub(super) fn check_writable(&self, subject: &Subject) -> Result<(), Error> {
        match self.mode(subject) {
            Mode::ReadWrite | Mode::Import => Ok(()),
            mode => Err(Error::NotPermitted(format!(
                "Subject '{subject}' is in mode {}; set the mode READWRITE first",
                mode.name()
            ))),
        }
    }

    fn update(
        &self,
        subject: &Subject,
        edit: impl Fn(&mut Record) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.registry.change(|| {
            let old = self.record(subject);
            let mut new = Record::clone(&old);
            edit(&mut new)?;
            Ok(((), (new != *old).then(|| Change::from(new))))
        })
    }
}
