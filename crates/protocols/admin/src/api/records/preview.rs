//! How a record is shown: copied, cut to a bounded size, as text or in base64.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use thetis_records::kafka::Header;
use thetis_schema_records::Side;

use super::decode::Decoder;
use super::{Decoded, Encoding, Preview, Record, RecordHeader};
use crate::api::Error;

/// Bytes that are shown of a key or a value, at most.
pub const PREVIEW_BYTES_MAX: usize = 64 << 10;
pub(super) const PREVIEW_BYTES_DEFAULT: usize = 1 << 10;

/// Headers that are shown of a record, and bytes of the name and of the value of each.
const HEADERS_MAX: usize = 100;
const HEADER_BYTES_MAX: usize = 1 << 10;

/// About the bytes of JSON around a record, a header or a preview.
const FRAMING_BYTES: usize = 64;

impl Record {
    pub(super) fn of(
        partition: u32,
        record: &thetis_schema_records::Record,
        decoder: &mut Decoder<'_>,
        bytes_max: usize,
    ) -> Result<Record, Error> {
        let cut = |Decoded { schema, json, .. }| {
            let end = json.floor_char_boundary(bytes_max);
            Decoded { schema, json: json[..end].to_owned(), is_cut: end < json.len() }
        };
        let key = decoder.decode(record, Side::Key, cut)?;
        let value = decoder.decode(record, Side::Value, cut)?;
        let header = |Header { key, value }: &Header| RecordHeader {
            name: match key.len() > HEADER_BYTES_MAX {
                true => format!("{}…", String::from_utf8_lossy(&key[..HEADER_BYTES_MAX])),
                false => String::from_utf8_lossy(key).into_owned(),
            },
            value: value.as_ref().map(|it| preview(it, bytes_max.min(HEADER_BYTES_MAX))),
        };
        Ok(Record {
            partition,
            offset: record.offset.0,
            timestamp_ms: record.timestamp,
            key: record.key.as_ref().map(|it| preview(it, bytes_max).with(key)),
            value: record.value.as_ref().map(|it| preview(it, bytes_max).with(value)),
            headers: record.headers.iter().take(HEADERS_MAX).map(header).collect(),
            headers_omitted: record.headers.len().saturating_sub(HEADERS_MAX),
        })
    }

    /// About what it takes of a response.
    pub(super) fn shown_bytes(&self) -> usize {
        let bytes =
            |it: &Option<Preview>| FRAMING_BYTES + it.as_ref().map_or(0, Preview::shown_bytes);
        let headers = self.headers.iter().map(|it| it.name.len() + bytes(&it.value));
        FRAMING_BYTES + bytes(&self.key) + bytes(&self.value) + headers.sum::<usize>()
    }
}

impl Preview {
    fn with(self, decoded: Option<Result<Decoded, String>>) -> Preview {
        match decoded {
            None => self,
            Some(Err(why)) => Preview { decode_error: Some(why), ..self },
            Some(Ok(decoded)) => Preview { decoded: Some(decoded), ..self },
        }
    }

    fn shown_bytes(&self) -> usize {
        let decoded = self.decoded.as_ref().map_or(0, |it| FRAMING_BYTES + it.json.len());
        self.data.len() + decoded + self.decode_error.as_ref().map_or(0, String::len)
    }
}

impl Encoding {
    /// The bytes that `text` stands for.
    ///
    /// # Errors
    /// It is not base64.
    pub fn decode(self, text: &str) -> Result<Vec<u8>, base64::DecodeError> {
        match self {
            Encoding::Text => Ok(text.into()),
            Encoding::Base64 => STANDARD.decode(text),
        }
    }
}

fn preview(whole: &[u8], bytes_max: usize) -> Preview {
    let is_cut = whole.len() > bytes_max;
    let shown = &whole[..whole.len().min(bytes_max)];
    let text = match str::from_utf8(shown) {
        // The cut is inside a character.
        Err(it) if is_cut && it.error_len().is_none() => str::from_utf8(&shown[..it.valid_up_to()]),
        text => text,
    };
    let is_binary = |byte: u8| byte.is_ascii_control() && !byte.is_ascii_whitespace();
    let (data, encoding) = match text {
        Ok(text) if !text.bytes().any(is_binary) => (text.to_owned(), Encoding::Text),
        _ => (STANDARD.encode(shown), Encoding::Base64),
    };
    Preview { data, encoding, bytes: whole.len(), is_cut, decoded: None, decode_error: None }
}
