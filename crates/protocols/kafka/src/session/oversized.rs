//! A Produce request over the limit on requests, read past without keeping its records, so that it can be
//! refused in a response. Apache Kafka closes the connection, and producers on librdkafka then send the same
//! bytes again, many times a second. Owns no response.

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::AsyncRead;

use super::{Arrivals, SessionError};
use crate::api::IDS_VERSION_MIN;
use crate::wire::{ApiKey, Uuid};

/// Longest request that is read past: librdkafka's `message.max.bytes` ends at 10^9. What announces more
/// is no request.
const REQUEST_BYTES_MAX: usize = (1 << 30) - 1;

/// Bytes kept of one: names and numbers.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// Bytes of a header up to the client id: API, version and number.
const HEADER_BYTES: usize = 8;

/// Takes the request of `bytes` bytes that `arrivals` begins with, and gives it with every partition's
/// records null. `None` when it is no Produce request or ends early: then the connection is of no more use.
pub(super) async fn without_records<R: AsyncRead + Unpin>(
    arrivals: &mut Arrivals<R>,
    bytes: usize,
) -> Result<Option<Bytes>, SessionError> {
    if bytes > REQUEST_BYTES_MAX {
        return Ok(None);
    }
    arrivals.buffer.advance(size_of::<i32>());
    let mut skim = Skim { arrivals, left: bytes, kept: BytesMut::new(), is_flexible: false };
    let is_whole = skim.request().await?.is_some() && skim.skip(skim.left).await?.is_some();
    Ok(is_whole.then(|| skim.kept.freeze()))
}

/// A walk through one request. Each step is `None` where the request is not what it should be.
struct Skim<'a, R> {
    arrivals: &'a mut Arrivals<R>,
    /// Bytes of the request that were not taken yet.
    left: usize,
    kept: BytesMut,
    is_flexible: bool,
}

type Step<T> = Result<Option<T>, SessionError>;

/// Goes on with the value of a step, or ends the walk.
macro_rules! step {
    ($step:expr) => {
        match $step.await? {
            Some(value) => value,
            None => return Ok(None),
        }
    };
}

impl<R: AsyncRead + Unpin> Skim<'_, R> {
    /// The header and every field.
    async fn request(&mut self) -> Step<()> {
        let mut header = step!(self.keep(HEADER_BYTES));
        let (api, version) = (ApiKey::from_key(header.get_i16()), header.get_i16());
        if api != Some(ApiKey::Produce) || !ApiKey::Produce.serves(version) {
            return Ok(None);
        }
        // The client id keeps the older encoding in flexible headers too.
        step!(self.string());
        self.is_flexible = ApiKey::Produce.flexible(version);
        step!(self.tags());
        // The transactional id, acks and the timeout.
        step!(self.string());
        step!(self.keep(size_of::<i16>() + size_of::<i32>()));
        for _topic in 0..step!(self.length()).unwrap_or(0) {
            match version < IDS_VERSION_MIN {
                true => step!(self.string()),
                false => drop(step!(self.keep(size_of::<Uuid>()))),
            }
            for _partition in 0..step!(self.length()).unwrap_or(0) {
                step!(self.keep(size_of::<i32>()));
                step!(self.records());
                step!(self.tags());
            }
            step!(self.tags());
        }
        self.tags().await
    }

    /// Puts null in the place of records.
    async fn records(&mut self) -> Step<()> {
        let before = self.kept.len();
        let length = step!(self.length());
        self.kept.truncate(before);
        self.kept.extend_from_slice(if self.is_flexible { &[0] } else { &[0xff; 4] });
        self.skip(length.unwrap_or(0)).await
    }

    async fn string(&mut self) -> Step<()> {
        let length = match self.is_flexible {
            true => step!(self.length()),
            false => {
                let length = step!(self.keep(size_of::<i16>())).get_i16();
                usize::try_from(length).ok()
            }
        };
        step!(self.keep(length.unwrap_or(0)));
        Ok(Some(()))
    }

    /// Tagged fields, of which Produce has none that matter.
    async fn tags(&mut self) -> Step<()> {
        if self.is_flexible {
            for _tag in 0..step!(self.varint()) {
                step!(self.varint());
                let bytes = step!(self.varint());
                step!(self.keep(bytes));
            }
        }
        Ok(Some(()))
    }

    /// The length of a list, a text or records; `None` inside is null.
    async fn length(&mut self) -> Step<Option<usize>> {
        Ok(Some(match self.is_flexible {
            true => step!(self.varint()).checked_sub(1),
            false => usize::try_from(step!(self.keep(size_of::<i32>())).get_i32()).ok(),
        }))
    }

    async fn varint(&mut self) -> Step<usize> {
        let mut value = 0;
        for shift in [0, 7, 14, 21, 28] {
            let byte = usize::from(step!(self.keep(1)).get_u8());
            value |= (byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(Some(value));
            }
        }
        Ok(None)
    }

    /// Takes bytes that stay.
    async fn keep(&mut self, count: usize) -> Step<Bytes> {
        if count > self.left || self.kept.len() + count > KEPT_BYTES_MAX {
            return Ok(None);
        }
        while self.arrivals.buffer.len() < count {
            if !self.arrivals.more().await? {
                return Ok(None);
            }
        }
        self.left -= count;
        let bytes = self.arrivals.buffer.split_to(count).freeze();
        self.kept.extend_from_slice(&bytes);
        Ok(Some(bytes))
    }

    /// Takes bytes that do not.
    async fn skip(&mut self, count: usize) -> Step<()> {
        if count > self.left {
            return Ok(None);
        }
        self.left -= count;
        let mut rest = count;
        loop {
            let here = rest.min(self.arrivals.buffer.len());
            self.arrivals.buffer.advance(here);
            rest -= here;
            if rest == 0 {
                return Ok(Some(()));
            }
            if !self.arrivals.more().await? {
                return Ok(None);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::watch;

    use super::*;
    use crate::wire::{ProducePartition, ProduceRequest, ProduceTopic, encode_request};

    fn request(records: Option<Bytes>) -> ProduceRequest {
        let partition = |index| ProducePartition { index, records: records.clone() };
        let topic = |name: &str| ProduceTopic {
            name: name.to_owned(),
            topic_id: Uuid([7; 16]),
            partition_data: vec![partition(0), partition(7)],
        };
        ProduceRequest {
            transactional_id: Some("transaction".to_owned()),
            acks: -1,
            timeout_ms: 30_000,
            topic_data: vec![topic("orders"), topic("returns")],
        }
    }

    async fn skimmed(bytes: &[u8]) -> (Option<Bytes>, Bytes) {
        let (_open, stop) = watch::channel(false);
        let idle_max = std::time::Duration::from_secs(60);
        let mut arrivals = Arrivals::new(bytes, stop, idle_max);
        assert!(arrivals.more().await.unwrap());
        let length = i32::from_be_bytes(*arrivals.buffer.first_chunk().unwrap());
        let length = usize::try_from(length).unwrap();
        let request = without_records(&mut arrivals, length).await.unwrap();
        while arrivals.more().await.unwrap() {}
        (request, arrivals.buffer.freeze())
    }

    #[tokio::test]
    async fn all_but_the_records_is_kept_in_every_version() {
        let large = request(Some(vec![b'x'; 300_000].into()));
        for version in ApiKey::Produce.version_min()..=ApiKey::Produce.version_max() {
            let segments = encode_request(version, 5, Some("client"), &large).unwrap();
            let mut bytes: Vec<u8> = segments.concat();
            bytes.extend_from_slice(b"next");
            let (kept, rest) = skimmed(&bytes).await;
            let wanted = encode_request(version, 5, Some("client"), &request(None)).unwrap();
            assert_eq!(kept.unwrap(), wanted.concat()[size_of::<i32>()..], "version {version}");
            assert_eq!(rest, "next", "version {version}");
            // Cut anywhere it is no request.
            for cut in [20, 60, bytes.len() / 2, bytes.len() - 5] {
                assert_eq!(skimmed(&bytes[..cut]).await.0, None);
            }
        }
    }
}
