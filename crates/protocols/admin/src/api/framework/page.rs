//! Lists in pages. A cursor is a position in the sorted list, so the node keeps nothing between two pages.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::error::{Code, Error};

/// Items in a page.
pub const PAGE_ITEMS_MAX: usize = 1000;
const PAGE_ITEMS_DEFAULT: usize = 100;

/// Which part of a list is wanted. Parameters include it with `#[serde(flatten)]`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Paging {
    /// How many items at most; 100 by default.
    #[schemars(range(min = 1, max = PAGE_ITEMS_MAX))]
    limit: Option<usize>,
    /// The `next_cursor` of the page before.
    #[schemars(regex(pattern = "^[0-9]{1,9}$"), length(max = 9))]
    cursor: Option<String>,
}

/// A part of a list.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}Page")]
pub struct Page<T> {
    /// The items of this page.
    pub items: Vec<T>,
    /// How many all pages have together.
    pub total: usize,
    /// The `cursor` for the next page; null on the last.
    pub next_cursor: Option<String>,
    /// The nodes whose part of the list is missing.
    pub unanswered: Vec<Unanswered>,
}

/// A node that could not be asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Unanswered {
    /// Its number.
    pub node: u32,
    /// The reason.
    pub why: String,
}

impl Paging {
    /// The wanted part of a list that is filtered and sorted.
    pub(crate) fn page<T>(
        &self,
        all: Vec<T>,
        unanswered: Vec<Unanswered>,
    ) -> Result<Page<T>, Error> {
        let cursor = self.cursor.as_deref().unwrap_or("0");
        let start: usize =
            cursor.parse().ok().filter(|_| !cursor.starts_with('+')).ok_or_else(|| {
                let why =
                    format!("{cursor:?} is no cursor; use the next_cursor of the page before");
                Error::new(Code::Malformed, why)
            })?;
        let limit = self.limit.unwrap_or(PAGE_ITEMS_DEFAULT);
        let total = all.len();
        let end = start.saturating_add(limit);
        Ok(Page {
            items: all.into_iter().skip(start).take(limit).collect(),
            total,
            next_cursor: (end < total).then(|| end.to_string()),
            unanswered,
        })
    }
}

impl<T> Page<T> {
    /// The same page with each item converted.
    pub(crate) fn map<U>(self, convert: impl FnMut(T) -> U) -> Page<U> {
        let Page { items, total, next_cursor, unanswered } = self;
        Page { items: items.into_iter().map(convert).collect(), total, next_cursor, unanswered }
    }
}
