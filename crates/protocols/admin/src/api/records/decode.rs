//! Records as their schemas describe them, in JSON.

use std::ops::ControlFlow;

use serde::{Deserialize, Serialize};
use thetis_access::{Caller, Operation, Resource};
use thetis_records::convert::{ConvertError, visit_records};
use thetis_records::pulsar::chunks::Chunk;
use thetis_records::pulsar::schema_version;
use thetis_schema_records::{Field, Reader, Record, Side, Unavailable};
use thetis_stream::Stream;
use thetis_types::{EntryFormat, StoredEntry};

use super::Decoded;
use crate::Backend;
use crate::api::Error;

/// Bytes of a key or value that is decoded.
const DECODED_BYTES_MAX: usize = 16 << 20;

impl From<Unavailable> for Error {
    fn from(error: Unavailable) -> Error {
        Error::unavailable(format!("{error}; try again"))
    }
}

/// The user and the host for which a leader decodes; none if no ACL applies.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Viewer(Option<(String, String)>);

impl Viewer {
    pub(super) fn of(caller: &Caller) -> Viewer {
        Viewer((!caller.is_free()).then(|| (caller.user().to_owned(), caller.host().to_owned())))
    }

    /// Tells whether the user may see the schemas of a topic.
    pub(super) fn rights(&self, backend: &Backend) -> impl Fn(&str) -> bool + Sync + use<> {
        let caller = self.0.clone().map(|(user, host)| Caller::new(&backend.access, &user, host));
        move |topic| {
            caller.as_ref().is_none_or(|it| it.may(Operation::Describe, Resource::Topic, topic))
        }
    }
}

/// Shows `each` the records of an entry. The chunks of a message with a schema are one record: a single one cannot be decoded.
pub(super) fn visit<B>(
    stream: &Stream,
    entry: &StoredEntry,
    mut each: impl FnMut(Record) -> ControlFlow<B>,
) -> Result<Result<Option<B>, ConvertError>, Error> {
    let is_message = entry.format == EntryFormat::PulsarMessage;
    let version = is_message.then(|| schema_version(&entry.payload)).flatten();
    if version.is_some() && Chunk::of(&entry.payload).is_some() {
        return Ok(Ok(thetis_schema_records::visit(stream, entry, each)?));
    }
    Ok(visit_records(entry, |record| each(Record::of(record, version))))
}

/// A whole key or value, or why it cannot be decoded; none if it has no schema.
pub(super) fn decoded(
    schemas: &mut Reader<'_>,
    record: &Record,
    side: Side,
) -> Result<Option<Result<Decoded, String>>, Error> {
    Ok(match schemas.field(record, side)? {
        Field::Null | Field::Plain(_) => None,
        Field::Bad(why) => Some(Err(why)),
        Field::Typed(_, payload) if payload.len() > DECODED_BYTES_MAX => {
            Some(Err(format!("it has more than {DECODED_BYTES_MAX} bytes")))
        }
        Field::Typed(schema, payload) => Some(match schema.codec.to_json(payload) {
            Ok(json) => Ok(Decoded { schema: schema.name.clone(), json, is_cut: false }),
            Err(why) => Err(format!("it does not fit {}: {why}", schema.name)),
        }),
    })
}
