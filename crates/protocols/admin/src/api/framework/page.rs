//! Lists in pages. A cursor is a position in the sorted list, so any node can give any page.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::error::{Code, Error};
use super::request::Request;

/// Items in a page.
pub const PAGE_ITEMS_MAX: usize = 1000;
const PAGE_ITEMS_DEFAULT: usize = 100;

/// Which part of a list is wanted. Parameters include it with `#[serde(flatten)]`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Paging {
    /// How many items at most; 100 by default.
    #[schemars(range(min = 1, max = PAGE_ITEMS_MAX))]
    pub limit: Option<usize>,
    /// The `next_cursor` of the page before.
    #[schemars(regex(pattern = "^[0-9]{1,9}$"), length(max = 9))]
    pub cursor: Option<String>,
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

/// A list that is filtered and sorted, or its beginning.
pub(crate) struct Listed<T> {
    pub(crate) items: Vec<T>,
    /// Of the whole list.
    pub(crate) total: usize,
    pub(crate) unanswered: Vec<Unanswered>,
}

impl<T> Listed<T> {
    pub(crate) fn whole(items: Vec<T>, unanswered: Vec<Unanswered>) -> Listed<T> {
        Listed { total: items.len(), items, unanswered }
    }
}

/// The smallest items of many, without a copy of the others.
pub(crate) struct First<T> {
    pub(crate) items: BTreeSet<T>,
    count_max: usize,
}

impl<T: Ord> First<T> {
    pub(crate) fn new(count_max: usize) -> First<T> {
        First { items: BTreeSet::new(), count_max }
    }

    /// Takes an item, unless there are enough and it is not before the last of them.
    pub(crate) fn offer(&mut self, is_before: impl FnOnce(&T) -> bool, make: impl FnOnce() -> T) {
        if self.items.len() < self.count_max || self.items.last().is_some_and(is_before) {
            self.items.insert(make());
        }
        if self.items.len() > self.count_max {
            self.items.pop_last();
        }
    }
}

impl Paging {
    /// The wanted part of a short list that is filtered and sorted.
    pub(crate) fn page<T>(
        &self,
        all: Vec<T>,
        unanswered: Vec<Unanswered>,
    ) -> Result<Page<T>, Error> {
        let (start, total) = (self.start()?, all.len());
        Ok(self.take(&mut all.into_iter().skip(start), start, total, unanswered))
    }

    /// The same of a list that may be long. `list` is told how many items from the beginning are needed. If it gives all,
    /// the following pages are [taken from those](super::listings).
    pub(crate) fn page_of<T: Send + 'static>(
        &self,
        request: &Request,
        list: impl FnOnce(usize) -> Result<Listed<T>, Error>,
    ) -> Result<Page<T>, Error> {
        let (start, listings) = (self.start()?, &request.backend.listings);
        request.is_list.store(true, Ordering::Relaxed);
        let kept = listings.take(request, start).and_then(|it| it.downcast().ok());
        let (mut rest, total, unanswered) = match kept {
            Some(kept) => *kept,
            None => {
                let Listed { mut items, total, unanswered } =
                    list(if start == 0 { self.limit() } else { usize::MAX })?;
                items.drain(..start.min(items.len()));
                (items.into_iter(), total, unanswered)
            }
        };
        let page = self.take(&mut rest, start, total, unanswered.clone());
        let next = start.saturating_add(self.limit());
        if next < total && rest.len() == total - next {
            let bytes = rest.len() * size_of::<T>();
            listings.keep(request, next, bytes, Box::new((rest, total, unanswered)));
        }
        Ok(page)
    }

    fn start(&self) -> Result<usize, Error> {
        let cursor = self.cursor.as_deref().unwrap_or("0");
        cursor.parse().ok().filter(|_| !cursor.starts_with('+')).ok_or_else(|| {
            let why = format!("{cursor:?} is no cursor; use the next_cursor of the page before");
            Error::new(Code::Malformed, why)
        })
    }

    fn limit(&self) -> usize {
        self.limit.unwrap_or(PAGE_ITEMS_DEFAULT)
    }

    /// The page at `start`, with which `rest` begins.
    fn take<T>(
        &self,
        rest: &mut impl Iterator<Item = T>,
        start: usize,
        total: usize,
        unanswered: Vec<Unanswered>,
    ) -> Page<T> {
        let end = start.saturating_add(self.limit());
        let next_cursor = (end < total).then(|| end.to_string());
        Page { items: rest.take(self.limit()).collect(), total, next_cursor, unanswered }
    }
}

impl<T> Page<T> {
    /// The same page with other items.
    pub(crate) fn with<U>(self, items: Vec<U>, unanswered: Vec<Unanswered>) -> Page<U> {
        Page { items, total: self.total, next_cursor: self.next_cursor, unanswered }
    }

    /// The same page with each item converted.
    pub(crate) fn map<U>(self, convert: impl FnMut(T) -> U) -> Page<U> {
        let Page { items, total, next_cursor, unanswered } = self;
        Page { items: items.into_iter().map(convert).collect(), total, next_cursor, unanswered }
    }
}
