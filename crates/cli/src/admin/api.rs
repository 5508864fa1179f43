//! Requests to the routes under `/api/v1`. Owns their paths and queries, and the way through the pages of a list.

use std::collections::BTreeSet;

use reqwest::Method;
use serde::de::DeserializeOwned;
use serde_json::Value;
use thetis_admin::api::{PAGE_ITEMS_MAX, PREFIX, Page, Unanswered};

use super::{Node, Request, escaped};
use crate::exit::Failure;
use crate::output;

impl Node {
    /// Reads `path`, which is written without `/api/v1`.
    pub(crate) fn api_get<T: DeserializeOwned>(
        &self,
        path: &str,
        query: &[(&str, String)],
    ) -> Result<T, Failure> {
        self.api_send(Method::GET, path, query, None)
    }

    /// Reads all pages of a list, or only the first if `query` has a `limit`. Warns of nodes whose part is missing.
    pub(crate) fn api_list<T: DeserializeOwned>(
        &self,
        path: &str,
        query: &[(&str, String)],
    ) -> Result<Vec<T>, Failure> {
        let is_limited = query.iter().any(|(key, _)| *key == "limit");
        let (mut items, mut warned, mut cursor) = (Vec::new(), BTreeSet::new(), None);
        loop {
            let mut query = query.to_vec();
            query.extend((!is_limited).then(|| ("limit", PAGE_ITEMS_MAX.to_string())));
            query.extend(cursor.map(|cursor| ("cursor", cursor)));
            let page: Page<T> = self.api_get(path, &query)?;
            for Unanswered { node, why } in page.unanswered {
                if warned.insert(node) {
                    output::note(&format!(
                        "thetis: warning: node {node} did not respond, so its part is missing: {why}"
                    ));
                }
            }
            items.extend(page.items);
            cursor = page.next_cursor;
            if cursor.is_none() || is_limited {
                return Ok(items);
            }
        }
    }

    /// Sends a request. One that is no GET reaches at most one node, once.
    pub(crate) fn api_send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, String)],
        body: Option<Value>,
    ) -> Result<T, Failure> {
        self.request(&Request { method, path: &path_with_query(path, query), body }, 0)
    }
}

fn path_with_query(path: &str, query: &[(&str, String)]) -> String {
    let mut path = format!("{PREFIX}{path}");
    for (index, (key, value)) in query.iter().enumerate() {
        let separator = if index == 0 { '?' } else { '&' };
        path += &format!("{separator}{key}={}", escaped(value));
    }
    path
}
