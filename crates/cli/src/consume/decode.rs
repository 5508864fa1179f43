//! `thetis consume --decode`. Kafka's protocol does not tell the schema of every record, so this asks the admin listener for
//! the same offsets.

use std::collections::BTreeMap;

use thetis_admin::api::PAGE_ITEMS_MAX;
use thetis_admin::api::records::{
    DOWNLOAD_VALUE, PREVIEW_BYTES_MAX, Preview, READ_RECORDS, ReadParams, Record, Selection,
    ValueParams,
};
use thetis_types::map_of;

use crate::admin::Node;
use crate::exit::Failure;
use crate::output;
use thetis_link::client::Fetched;

/// The same records, with JSON for each key and value that has a schema.
pub(super) fn decoded(node: &Node, records: Vec<Fetched>) -> Result<Vec<Fetched>, Failure> {
    let mut decoded = Vec::new();
    let (mut shown, mut source) = (BTreeMap::new(), None);
    for (left, mut fetched) in (0..records.len()).rev().zip(records) {
        let offset = fetched.record.offset.cast_unsigned();
        let own = (fetched.topic.clone(), fetched.partition);
        if source.replace(own.clone()) != Some(own) || shown.range(offset..).next().is_none() {
            shown = page_from(node, &fetched, left + 1)?;
        }
        match shown.remove(&offset) {
            Some(record) => replace(node, &mut fetched, record)?,
            // It is a chunk of a later record, or was removed a moment ago.
            None if !shown.is_empty() => continue,
            None => {}
        }
        decoded.push(fetched);
    }
    Ok(decoded)
}

fn page_from(node: &Node, first: &Fetched, count: usize) -> Result<BTreeMap<u64, Record>, Failure> {
    let selection = Selection {
        topic: first.topic.to_string(),
        partition: Some(first.partition.cast_unsigned()),
        offset: Some(first.record.offset.cast_unsigned()),
        preview_bytes: Some(PREVIEW_BYTES_MAX),
        ..Selection::default()
    };
    let limit = Some(count.min(PAGE_ITEMS_MAX));
    let page = node.call(READ_RECORDS, &ReadParams { selection, limit })?;
    Ok(map_of(page.items.into_iter().map(|it| (it.offset, it))))
}

fn replace(node: &Node, fetched: &mut Fetched, shown: Record) -> Result<(), Failure> {
    let Fetched { topic, record, .. } = fetched;
    let Record { partition, offset, .. } = shown;
    let both = [("key", &mut record.key, shown.key), ("value", &mut record.value, shown.value)];
    for (side, bytes, preview) in both {
        let note = |why: &str| {
            output::note(&format!(
                "the {side} of {topic}/{partition}@{offset} is not decoded: {why}"
            ));
        };
        let Some(Preview { decoded, decode_error, .. }) = preview else { continue };
        match decoded {
            None => decode_error.iter().for_each(|why| note(why)),
            Some(decoded) if !decoded.is_cut => *bytes = Some(decoded.json.into()),
            Some(_) if side == "key" => note("it is too long"),
            Some(_) => {
                let value =
                    ValueParams { topic: topic.to_string(), partition, offset, decoded: true };
                let whole: serde_json::Value =
                    node.request(&DOWNLOAD_VALUE.request(&value, &()))?;
                *bytes = Some(whole.to_string().into());
            }
        }
    }
    Ok(())
}
