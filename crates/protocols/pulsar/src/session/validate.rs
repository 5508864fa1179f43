//! What the settings `thetis.schema.*` do to a message on its way into the stream.

use thetis_catalog::Topic;
use thetis_records::convert::schemas::KeyPlace;
use thetis_records::pulsar::chunks::Chunk;
use thetis_records::pulsar::{Metadata, client, parse};
use thetis_schema_records::Resolver;
use thetis_types::Entry;
use tokio::sync::oneshot;

use super::Session;
use super::produce::plain_entry;
use super::responses::QueueId;
use crate::error::Refused;
use crate::partition::Partition;

/// Whether a message needs [`Session::validated`].
pub(super) fn is_needed(topic: &Topic, partition: &Partition) -> bool {
    topic.validates() || (partition.is_plain && topic.config().shares_schemas)
}

impl Session {
    /// The entry to store for the message in `entry`. The receipts of its producer are in `queue`.
    pub(super) async fn validated(
        &self,
        queue: Option<QueueId>,
        topic: &Topic,
        partition: &Partition,
        entry: &Entry,
        metadata: &Metadata,
    ) -> Result<Entry, Refused> {
        let resolver = self.front.schemas.shared.resolver.get().ok_or_else(Refused::elsewhere)?;
        if Chunk::of(&entry.payload).is_some_and(|it| it.is_last()) {
            self.await_earlier_messages(queue).await;
        }
        let bytes = entry.payload.len().max(metadata.uncompressed_size() as usize);
        let check = || {
            let mut entry = entry.clone();
            if topic.validates() {
                let versioned = resolver.validate_message(topic, &partition.stream, &entry)?;
                entry.payload = versioned.unwrap_or(entry.payload);
            }
            if partition.is_plain { as_plain(resolver, topic, &entry) } else { Ok(entry) }
        };
        self.front.settings.clients.decode(bytes, check).await
    }

    /// Receipts are sent in order, each when its message is committed.
    async fn await_earlier_messages(&self, queue: Option<QueueId>) {
        let (reached, is_reached) = oneshot::channel::<()>();
        self.respond_behind(queue, async move {
            drop(reached);
            None
        })
        .await;
        let _ = is_reached.await;
    }
}

/// A plain record has no room for a version. So in a shared topic its value gets the registry's prefix.
fn as_plain(resolver: &Resolver, topic: &Topic, entry: &Entry) -> Result<Entry, Refused> {
    let parsed = parse(&entry.payload).map_err(not_allowed)?;
    let plain = plain_entry(&parsed)?;
    let prefixes = topic.config().shares_schemas.then(|| resolver.prefixes(topic, &entry.payload));
    let Some(prefixes) = prefixes.transpose()?.flatten() else { return Ok(plain) };
    if prefixes.key_place != KeyPlace::Untyped {
        return Err(not_allowed("a topic of plain records has no keys; use no KeyValue schema"));
    }
    let values = client::messages(&parsed).map_err(not_allowed)?.map_while(Result::ok);
    let values = values.map(|(single, value)| {
        let is_null = single.null_value() || (value.is_empty() && prefixes.is_empty_null);
        if is_null { Vec::new() } else { [&prefixes.value[..], &value].concat() }
    });
    Entry::of_records(Vec::from_iter(values), plain.max_timestamp).map_err(not_allowed)
}

fn not_allowed(why: impl ToString) -> Refused {
    Refused::not_allowed(why.to_string())
}
