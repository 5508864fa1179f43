//! Calls the operations that `thetis_admin` defines. Owns the way through the pages of a list.

use std::collections::BTreeSet;

use serde::Serialize;
use serde::de::DeserializeOwned;
use thetis_admin::AdminOperation;
use thetis_admin::api::{PAGE_ITEMS_MAX, Page, Unanswered};

use super::Node;
use crate::exit::Failure;
use crate::output;

impl Node {
    /// Calls an operation. One that changes something reaches at most one node, once.
    pub(crate) fn call<P: Serialize, T: DeserializeOwned>(
        &self,
        operation: AdminOperation<P, T>,
        params: &P,
    ) -> Result<T, Failure> {
        self.call_with(operation, params, &())
    }

    /// The same with a body.
    pub(crate) fn call_with<P: Serialize, T: DeserializeOwned, B: Serialize>(
        &self,
        operation: AdminOperation<P, T, B>,
        params: &P,
        body: &B,
    ) -> Result<T, Failure> {
        self.request(&operation.request(params, body))
    }

    /// Reads all pages of a list. The paging of `params` must be the default.
    pub(crate) fn list<P: Serialize, T: DeserializeOwned>(
        &self,
        operation: AdminOperation<P, Page<T>>,
        params: &P,
    ) -> Result<Vec<T>, Failure> {
        let mut first = operation.request(params, &());
        first.add_parameter("limit", &PAGE_ITEMS_MAX.to_string());
        let mut request = first.clone();
        let (mut items, mut warned) = (Vec::new(), BTreeSet::new());
        loop {
            let page: Page<T> = self.request(&request)?;
            page.unanswered.iter().filter(|it| warned.insert(it.node)).for_each(warn_unanswered);
            items.extend(page.items);
            let Some(cursor) = page.next_cursor else { return Ok(items) };
            request = first.clone();
            request.add_parameter("cursor", &cursor);
        }
    }
}

/// Says that a list lacks the part of a node.
pub(crate) fn warn_unanswered(Unanswered { node, why }: &Unanswered) {
    output::warn(format!("node {node} did not respond, so its part is missing: {why}"));
}
