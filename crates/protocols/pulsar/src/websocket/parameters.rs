//! The query parameters of a handshake. Each is taken once, and those that are left over are refused.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

use axum::http::Uri;
use percent_encoding::percent_decode_str;
use thetis_types::map_of;

/// The parameters that were not taken yet. Errors are messages for the client.
pub(super) struct Parameters(BTreeMap<String, String>);

impl Parameters {
    pub(super) fn of(uri: &Uri) -> Parameters {
        let decode = |text: &str| {
            percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned()
        };
        let pairs = uri.query().unwrap_or_default().split('&').filter(|it| !it.is_empty());
        let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        Parameters(map_of(pairs.map(|(name, value)| (decode(name), decode(value)))))
    }

    /// None also if it is empty.
    pub(super) fn text(&mut self, name: &str) -> Option<String> {
        self.0.remove(name).filter(|it| !it.is_empty())
    }

    /// A whole number that is `least` or more.
    pub(super) fn number<T>(&mut self, name: &str, least: T) -> Result<Option<T>, String>
    where
        T: FromStr + PartialOrd + std::fmt::Display,
    {
        let Some(text) = self.text(name) else { return Ok(None) };
        match text.parse() {
            Ok(number) if number >= least => Ok(Some(number)),
            _ => Err(format!("{name} is {text:?}: give a whole number of {least} or more")),
        }
    }

    pub(super) fn millis(&mut self, name: &str) -> Result<Option<Duration>, String> {
        Ok(self.number(name, 0_u32)?.map(|ms| Duration::from_millis(ms.into())))
    }

    /// The value that goes with one of some words, in any case.
    pub(super) fn one_of<T: Copy>(
        &mut self,
        name: &str,
        choices: &[(&str, T)],
    ) -> Result<Option<T>, String> {
        let Some(text) = self.text(name) else { return Ok(None) };
        match choices.iter().find(|(word, _)| word.eq_ignore_ascii_case(&text)) {
            Some((_, value)) => Ok(Some(*value)),
            None => {
                let words = Vec::from_iter(choices.iter().map(|(word, _)| *word)).join(", ");
                Err(format!("{name} is {text:?}: give one of {words}"))
            }
        }
    }

    pub(super) fn is_true(&mut self, name: &str) -> Result<bool, String> {
        Ok(self.one_of(name, &[("true", true), ("false", false)])?.unwrap_or(false))
    }

    /// Refuses a parameter that cannot take effect for this reason.
    pub(super) fn refuse(&self, name: &str, reason: &str) -> Result<(), String> {
        match self.0.contains_key(name) {
            true => Err(format!("{name} has no effect {reason}: leave it out")),
            false => Ok(()),
        }
    }

    /// Refuses what is left.
    pub(super) fn finish(self) -> Result<(), String> {
        self.0.keys().try_for_each(|name| self.refuse(name, "at this path"))
    }
}
