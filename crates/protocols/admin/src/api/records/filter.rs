//! Decides which records a search returns: those that contain its text and meet its conditions.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_pattern::{Finder, PatternError};
use thetis_schema_records::{Record, Side};

use super::conditions::{Condition, Conditions, Part};
use super::decode::Decoder;
use super::fields::Verdict;
use super::{Decoded, SearchField};
use crate::api::Error;

/// Characters of the text to find, and of the conditions.
const QUERY_CHARS_MAX: usize = 4_096;

/// What a search looks for.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct Filter {
    /// The text to find, anywhere in a field. A key or value with a schema is also searched as JSON. Required without `where`.
    #[schemars(length(min = 1, max = QUERY_CHARS_MAX))]
    pub query: Option<String>,
    /// Take `query` as a regular expression, without look-around or backreferences.
    #[serde(default)]
    pub regex: bool,
    /// Ignore the case of letters in `query`.
    #[serde(default)]
    pub ignore_case: bool,
    /// Where to look for `query`.
    #[serde(default)]
    pub field: SearchField,
    /// Conditions on fields, such as `value.total > 100 and headers.source = web`.
    #[serde(rename = "where")]
    #[schemars(length(min = 1, max = QUERY_CHARS_MAX))]
    pub conditions: Option<String>,
}

impl Filter {
    pub(super) fn has_conditions(&self) -> bool {
        self.conditions.is_some()
    }

    pub(super) fn compile(&self) -> Result<Matcher, Error> {
        let Filter { query, regex, ignore_case, field, conditions } = self;
        if query.is_none() && (*regex || *ignore_case || *field != SearchField::All) {
            return Err(Error::invalid("regex, ignore_case and field need query"));
        }
        if query.is_none() && conditions.is_none() {
            return Err(Error::invalid("a search needs query, where, or both"));
        }
        let finder = query.as_ref().map(|it| Finder::new(it, *regex, *ignore_case)).transpose();
        let conditions = conditions.as_deref().map(Conditions::parse).transpose();
        Ok(Matcher {
            text: finder.map_err(Error::invalid)?.map(|finder| Text { finder, field: *field }),
            conditions: conditions.map_err(Error::invalid)?,
        })
    }
}

pub(super) struct Matcher {
    text: Option<Text>,
    conditions: Option<Conditions>,
}

impl Matcher {
    pub(super) fn matches(
        &mut self,
        record: &Record,
        decoder: &mut Decoder<'_>,
    ) -> Result<bool, Error> {
        if let Some(text) = &mut self.text
            && !text.is_in(record, decoder)?
        {
            return Ok(false);
        }
        self.conditions.as_ref().map_or(Ok(true), |it| meets(record, it, decoder))
    }
}

fn meets(
    record: &Record,
    conditions: &Conditions,
    decoder: &mut Decoder<'_>,
) -> Result<bool, Error> {
    let mut verdicts = vec![Ok(false); conditions.count()];
    let mut check = |part, holds: &dyn Fn(&Condition) -> Verdict| {
        for (position, condition) in conditions.on(part) {
            verdicts[position] = holds(condition);
        }
    };
    check(Part::Headers, &|Condition { path, test, .. }| {
        let named = record.headers.iter().filter(|it| it.key == path[0].as_bytes());
        test.holds_for_bytes(named.filter_map(|it| it.value.as_deref()))
    });
    let sides = [(Part::Key, Side::Key, &record.key), (Part::Value, Side::Value, &record.value)];
    for (part, side, bytes) in sides {
        if conditions.on(part).next().is_none() {
            continue;
        }
        let decoded = decoder.decode(record, side, |Decoded { json, .. }| {
            check(part, &|it| it.test.holds_for_json(json.as_bytes(), &it.path));
        })?;
        if !matches!(decoded, Some(Ok(()))) {
            check(part, &|Condition { path, test, .. }| match bytes.as_deref() {
                Some(json) if !path.is_empty() => test.holds_for_json(json, path),
                whole => test.holds_for_bytes(whole),
            });
        }
    }
    conditions.hold(&verdicts).map_err(Error::invalid)
}

/// The text of a search, and where it is looked for.
struct Text {
    finder: Finder,
    field: SearchField,
}

impl Text {
    fn is_in(&mut self, record: &Record, decoder: &mut Decoder<'_>) -> Result<bool, Error> {
        if self.is_in_bytes(record).map_err(Error::invalid)? {
            return Ok(true);
        }
        for (field, side) in [(SearchField::Key, Side::Key), (SearchField::Value, Side::Value)] {
            let search = |it: Decoded| self.finder.is_in(it.json.as_bytes());
            if [SearchField::All, field].contains(&self.field)
                && let Some(Ok(is_found)) = decoder.decode(record, side, search)?
                && is_found.map_err(Error::invalid)?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn is_in_bytes(&mut self, record: &Record) -> Result<bool, PatternError> {
        let mut is_in = |field, bytes: Option<&[u8]>| match bytes {
            Some(bytes) if [SearchField::All, field].contains(&self.field) => {
                self.finder.is_in(bytes)
            }
            _ => Ok(false),
        };
        for header in &record.headers {
            if is_in(SearchField::Headers, Some(&header.key))?
                || is_in(SearchField::Headers, header.value.as_deref())?
            {
                return Ok(true);
            }
        }
        Ok(is_in(SearchField::Key, record.key.as_deref())?
            || is_in(SearchField::Value, record.value.as_deref())?)
    }
}
