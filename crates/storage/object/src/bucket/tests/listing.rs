//! Listings of stores with other orders than that of the names, and with deleted keys that fill pages.

use super::*;
use crate::{PAGE_KEYS_MAX, pages};

/// Keys in a page of the server, at most.
const SERVER_PAGE_KEYS: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    Name,
    Age,
    Hash,
    /// Each page is sorted, but the pages are chosen by hash.
    WithinPage,
    /// By name, but it refuses to start at a key.
    FromBeginning,
}

struct Contents {
    order: Order,
    /// Oldest first. A key that ends with `-deleted` takes a place in a page, and is not shown.
    keys: Vec<String>,
    is_read_only: bool,
    listings: usize,
}

impl Contents {
    fn new(order: Order, keys: Vec<String>) -> Arc<Mutex<Contents>> {
        Arc::new(Mutex::new(Contents { order, keys, is_read_only: false, listings: 0 }))
    }

    fn respond(&mut self, request: &str) -> ScriptedResponse {
        let Some(name) = request.strip_prefix("put /bucket/") else { return self.list(request) };
        if self.is_read_only {
            return Some(("403 Forbidden", error("AccessDenied")));
        }
        if self.keys.iter().any(|key| key == name) {
            return Some((TAKEN, String::new()));
        }
        self.keys.push(name.to_owned());
        Some((DONE, String::new()))
    }

    fn list(&mut self, request: &str) -> ScriptedResponse {
        self.listings += 1;
        let request = request.replace("%2f", "/");
        let parameter = |name: &str| {
            request.split(['?', '&']).find_map(|it| it.strip_prefix(name)?.strip_prefix('='))
        };
        let number = |name| parameter(name).map_or(0, |it| it.parse::<usize>().unwrap());
        let after = parameter("start-after");
        if after.is_some() && self.order == Order::FromBeginning {
            return Some(("501 Not Implemented", error("NotImplemented")));
        }
        let mut keys = Vec::from_iter(self.keys.iter().map(String::as_str));
        keys.retain(|key| key.starts_with(parameter("prefix").unwrap()) && Some(*key) > after);
        match self.order {
            Order::Name | Order::FromBeginning => keys.sort_unstable(),
            Order::Hash | Order::WithinPage => keys.sort_by_key(|it| crc32c::crc32c(it.as_bytes())),
            Order::Age => {}
        }
        let start = number("continuation-token");
        let end = keys.len().min(start + number("max-keys").min(SERVER_PAGE_KEYS));
        let mut page = keys[start..end].to_vec();
        page.retain(|key| !key.ends_with("-deleted"));
        if self.order == Order::WithinPage {
            page.sort_unstable();
        }
        listed(&page, (end < keys.len()).then(|| end.to_string()).as_deref())
    }
}

fn open(contents: &Arc<Mutex<Contents>>) -> BucketObjects {
    let contents = Arc::clone(contents);
    at(&server(move |request, _| contents.lock().respond(request)))
}

fn names(objects: &[ObjectInfo]) -> Vec<String> {
    objects.iter().map(|it| it.key.to_string()).collect()
}

/// The keys `log/00` and so on, in order.
fn numbered(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("log/{number:02}")).collect()
}

fn check_listings(store: &BucketObjects, sorted: &[String], case: &str) {
    let prefix = key("log");
    let first = store.list(&prefix, None, 1).unwrap();
    assert_eq!((&names(&first.objects)[..], first.is_cut), (&sorted[..1], true), "{case}");
    let next = store.list(&prefix, Some(&key("log/01")), 2).unwrap();
    assert_eq!(names(&next.objects), sorted[2..4], "{case}");
    let peeked = store.peek(&prefix, Some(&key("log/01"))).unwrap();
    assert_eq!(names(&peeked.objects)[..2], sorted[2..4], "{case}");
    let all = Vec::from_iter(pages(store, &prefix).flat_map(Result::unwrap));
    assert_eq!(names(&all), sorted, "{case}");
}

#[test]
fn listings_are_sorted_whatever_the_order_of_the_store() {
    for order in [Order::Name, Order::Age, Order::Hash, Order::WithinPage, Order::FromBeginning] {
        for count in [5, 2 * SERVER_PAGE_KEYS + 5] {
            let sorted = numbered(count);
            let contents = Contents::new(order, sorted.iter().rev().cloned().collect());
            let store = open(&contents);
            check_listings(&store, &sorted, &format!("{count} keys by {order:?}"));
            let tested = (count > SERVER_PAGE_KEYS).then_some(order == Order::Name);
            assert_eq!(store.lists_in_order.get().copied(), tested, "{order:?}");
        }
    }
}

#[test]
fn a_store_that_gets_no_test_objects_is_sorted_here() {
    let sorted = numbered(2 * SERVER_PAGE_KEYS);
    let contents = Contents::new(Order::Hash, sorted.clone());
    let of_table = BucketObjects { has_unique_names: true, ..open(&contents) };
    check_listings(&of_table, &sorted, "a table's bucket");
    contents.lock().is_read_only = true;
    check_listings(&open(&contents), &sorted, "without the right to write");
    assert_eq!(contents.lock().keys, sorted);
}

#[test]
fn a_small_listing_is_one_request_and_a_whole_one_reads_each_page_once() {
    let contents = Contents::new(Order::Hash, numbered(3));
    let store = open(&contents);
    store.list(&key("log"), None, 1).unwrap();
    assert_eq!(contents.lock().listings, 1);

    let page_count = PAGE_KEYS_MAX / SERVER_PAGE_KEYS + 1;
    contents.lock().keys = numbered(page_count * SERVER_PAGE_KEYS);
    store.lists_in_order.set(false).unwrap();
    assert_eq!(pages(&store, &key("log")).flat_map(Result::unwrap).count(), 1_020);
    assert_eq!(contents.lock().listings, 1 + page_count);
}

/// A store may end a page after so many deleted keys, and say that there is more.
#[test]
fn a_page_without_keys_ends_a_peek_but_no_listing() {
    let mut keys = numbered(2 * SERVER_PAGE_KEYS);
    keys.iter_mut().for_each(|key| key.push_str("-deleted"));
    keys.extend(["log/a", "log/b"].map(str::to_owned));
    let contents = Contents::new(Order::Name, keys);
    let store = open(&contents);
    assert_eq!(store.peek(&key("log"), None), Ok(Page { objects: Vec::new(), is_cut: true }));
    contents.lock().listings = 0;
    let page = store.list(&key("log"), None, 1).unwrap();
    assert_eq!((names(&page.objects), page.is_cut), (vec!["log/a".to_owned()], true));
    assert_eq!(contents.lock().listings, 3, "the deleted keys are passed in whole pages");
}
