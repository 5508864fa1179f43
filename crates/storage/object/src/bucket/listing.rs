//! Sorted listings from any bucket (docs/formats/bucket.md). Owns the test of a store's order, and the paging. No caller
//! needs to know in which order a store lists.
//!
//! | the prefix | the store | a listing |
//! |---|---|---|
//! | fits one page | any | sorts that page |
//! | has more pages | has passed the test | starts at the given key, and stops at the limit |
//! | has more pages | has failed it, or cannot be tested | reads all pages, and sorts them |
//!
//! The keys that a listing returns cannot replace the test: those of a series are sorted by their age too, and a page may
//! have nothing but deleted ones.

use std::collections::BTreeMap;

use object_store::ObjectMeta;

use super::wire::Failure;
use super::{BucketObjects, info};
use crate::{ObjectInfo, ObjectKey, PAGE_KEYS_MAX, Page, SORTED_KEYS_MAX, page_keys};

/// The prefix of the test's objects. They are empty and stay.
const TEST: &str = "listing-test";
/// Their names, in the order of their creation. A store that lists by age fails the test.
const TEST_NAMES: [u8; 10] = [5, 2, 7, 0, 9, 3, 6, 1, 8, 4];
/// Keys in a page of the test. A store that sorts only within a page fails it.
const TEST_PAGE_KEYS: usize = 4;

/// One response of the store.
struct Response {
    objects: Vec<ObjectInfo>,
    /// Asks for the next page, if there is one.
    token: Option<String>,
}

impl BucketObjects {
    /// See [`crate::ObjectStore::list`].
    pub(super) fn list_sorted(
        &self,
        prefix: &ObjectKey,
        after: Option<&ObjectKey>,
        keys_max: usize,
    ) -> Result<Page, Failure> {
        match self.sort_if_needed(prefix, after, keys_max)? {
            Some(page) => Ok(page),
            None => self.list_as_stored(prefix, after, page_keys(keys_max)),
        }
    }

    /// See [`crate::ObjectStore::peek`].
    pub(super) fn peek_sorted(
        &self,
        prefix: &ObjectKey,
        after: Option<&ObjectKey>,
    ) -> Result<Page, Failure> {
        if let Some(page) = self.sort_if_needed(prefix, after, PAGE_KEYS_MAX)? {
            return Ok(page);
        }
        let Response { objects, token } = self.request_page(prefix, after, None, PAGE_KEYS_MAX)?;
        Ok(Page { objects, is_cut: token.is_some() })
    }

    /// The first keys after `after`, chosen from all keys of the prefix. `None` if the store's own order can be used.
    fn sort_if_needed(
        &self,
        prefix: &ObjectKey,
        after: Option<&ObjectKey>,
        keys_max: usize,
    ) -> Result<Option<Page>, Failure> {
        if self.lists_in_order.get() == Some(&true) {
            return Ok(None);
        }
        let mut response = self.request_page(prefix, None, None, PAGE_KEYS_MAX)?;
        if response.token.is_some() && self.test_order()? {
            return Ok(None);
        }
        let keys_max = keys_max.clamp(1, SORTED_KEYS_MAX);
        let mut first = BTreeMap::new();
        let mut is_cut = false;
        loop {
            for object in response.objects.into_iter().filter(|it| Some(&it.key) > after) {
                first.insert(object.key.clone(), object);
                if first.len() > keys_max {
                    first.pop_last();
                    is_cut = true;
                }
            }
            if response.token.is_none() {
                return Ok(Some(Page { objects: first.into_values().collect(), is_cut }));
            }
            response = self.request_page(prefix, None, response.token, PAGE_KEYS_MAX)?;
        }
    }

    /// The first page that has keys, in the store's order.
    fn list_as_stored(
        &self,
        prefix: &ObjectKey,
        after: Option<&ObjectKey>,
        keys_max: usize,
    ) -> Result<Page, Failure> {
        let mut response = self.request_page(prefix, after, None, keys_max)?;
        // Some stores count deleted keys towards the limit, so a small one would cost a request for each of them.
        while response.objects.is_empty() && response.token.is_some() {
            response = self.request_page(prefix, after, response.token, PAGE_KEYS_MAX)?;
        }
        let Response { mut objects, token } = response;
        let is_cut = token.is_some() || objects.len() > keys_max;
        objects.truncate(keys_max);
        Ok(Page { objects, is_cut })
    }

    /// Whether the store is proved to list in order, and from a given key.
    fn test_order(&self) -> Result<bool, Failure> {
        if let Some(known) = self.lists_in_order.get() {
            return Ok(*known);
        }
        // The buckets of tables get no objects of ours, and are only listed from beginning to end.
        if self.has_unique_names {
            return Ok(false);
        }
        let mut is_sorted = self.lists_test_in_order()?;
        if !is_sorted {
            if let Err(failure) = self.create_test_objects() {
                tracing::debug!(%failure, "the order of the bucket's listings is not tested");
                return Ok(false);
            }
            is_sorted = self.lists_test_in_order()?;
        }
        if self.lists_in_order.set(is_sorted).is_ok() && !is_sorted {
            let bucket = &self.client.bucket.address;
            tracing::info!(
                bucket,
                "the bucket lists in no order, so listings read all their pages"
            );
        }
        Ok(is_sorted)
    }

    fn create_test_objects(&self) -> Result<(), Failure> {
        for name in TEST_NAMES {
            let path = self.path(&format!("{TEST}/{name}"));
            match self.put(&path, &[]) {
                Err(failure) if self.is_taken(&path, &failure) => {}
                created => created?,
            }
        }
        Ok(())
    }

    fn lists_test_in_order(&self) -> Result<bool, Failure> {
        let prefix = ObjectKey::new(TEST).expect("one short segment");
        let mut after = None;
        let mut count = 0;
        while count < TEST_NAMES.len() {
            let page = match self.list_as_stored(&prefix, after.as_ref(), TEST_PAGE_KEYS) {
                Ok(page) if !page.objects.is_empty() => page,
                // S3 Express refuses to start at a key.
                Ok(_) | Err(Failure::Answered { status: 400 | 501, .. }) => return Ok(false),
                Err(failure) => return Err(failure),
            };
            for object in page.objects {
                if object.key.as_str() != format!("{TEST}/{count}") {
                    return Ok(false);
                }
                after = Some(object.key);
                count += 1;
            }
        }
        Ok(true)
    }

    fn request_page(
        &self,
        prefix: &ObjectKey,
        after: Option<&ObjectKey>,
        token: Option<String>,
        keys_max: usize,
    ) -> Result<Response, Failure> {
        let (client, beneath) = (self.client.clone(), format!("{}{prefix}/", self.prefix));
        let start = after.map(|after| format!("{}{after}", self.prefix));
        let found = self.wait(async move {
            client.repeat(0, || client.list(&beneath, start.clone(), token.clone(), keys_max)).await
        })?;
        // What is no key is none of ours.
        let ours = |meta: &ObjectMeta| {
            let key = ObjectKey::new(meta.location.as_ref().strip_prefix(&self.prefix)?).ok()?;
            // Azurite ignores where a listing is to start.
            let is_later = after.is_none_or(|after| key > *after);
            (key.is_under(prefix) && is_later).then(|| info(key, meta))
        };
        let objects = found.result.objects.iter().filter_map(ours).collect();
        Ok(Response { objects, token: found.page_token })
    }
}
