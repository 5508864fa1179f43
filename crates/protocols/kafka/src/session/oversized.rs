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
    match skim.request().await {
        Ok(()) => Ok(Some(skim.kept.freeze())),
        Err(SkimError::Malformed) => Ok(None),
        Err(SkimError::Session(error)) => Err(error),
    }
}

/// A walk through one request.
struct Skim<'a, R> {
    arrivals: &'a mut Arrivals<R>,
    /// Bytes of the request that were not taken yet.
    left: usize,
    kept: BytesMut,
    is_flexible: bool,
}

#[derive(Debug, thiserror::Error)]
enum SkimError {
    #[error("it is no Produce request, or ends early")]
    Malformed,
    #[error(transparent)]
    Session(#[from] SessionError),
}

type Step<T> = Result<T, SkimError>;

impl<R: AsyncRead + Unpin> Skim<'_, R> {
    /// The header, every field, and whatever follows them.
    async fn request(&mut self) -> Step<()> {
        let mut header = self.keep(HEADER_BYTES).await?;
        let (api, version) = (ApiKey::from_key(header.get_i16()), header.get_i16());
        if api != Some(ApiKey::Produce) || !ApiKey::Produce.serves(version) {
            return Err(SkimError::Malformed);
        }
        // The client id keeps the older encoding in flexible headers too.
        self.string().await?;
        self.is_flexible = ApiKey::Produce.flexible(version);
        self.tags().await?;
        // The transactional id, acks and the timeout.
        self.string().await?;
        self.keep(size_of::<i16>() + size_of::<i32>()).await?;
        for _topic in 0..self.length().await?.unwrap_or(0) {
            match version < IDS_VERSION_MIN {
                true => self.string().await?,
                false => drop(self.keep(size_of::<Uuid>()).await?),
            }
            for _partition in 0..self.length().await?.unwrap_or(0) {
                self.keep(size_of::<i32>()).await?;
                self.records().await?;
                self.tags().await?;
            }
            self.tags().await?;
        }
        self.tags().await?;
        self.skip(self.left).await
    }

    /// Puts null in the place of records.
    async fn records(&mut self) -> Step<()> {
        let before = self.kept.len();
        let length = self.length().await?;
        self.kept.truncate(before);
        self.kept.extend_from_slice(if self.is_flexible { &[0] } else { &[0xff; 4] });
        self.skip(length.unwrap_or(0)).await
    }

    async fn string(&mut self) -> Step<()> {
        let length = match self.is_flexible {
            true => self.length().await?,
            false => {
                let length = self.keep(size_of::<i16>()).await?.get_i16();
                usize::try_from(length).ok()
            }
        };
        self.keep(length.unwrap_or(0)).await?;
        Ok(())
    }

    /// Tagged fields, of which Produce has none that matter.
    async fn tags(&mut self) -> Step<()> {
        if self.is_flexible {
            for _tag in 0..self.varint().await? {
                self.varint().await?;
                let bytes = self.varint().await?;
                self.keep(bytes).await?;
            }
        }
        Ok(())
    }

    /// The length of a list, a text or records; `None` is null.
    async fn length(&mut self) -> Step<Option<usize>> {
        Ok(match self.is_flexible {
            true => self.varint().await?.checked_sub(1),
            false => usize::try_from(self.keep(size_of::<i32>()).await?.get_i32()).ok(),
        })
    }

    async fn varint(&mut self) -> Step<usize> {
        let mut value = 0;
        for shift in [0, 7, 14, 21, 28] {
            let byte = usize::from(self.keep(1).await?.get_u8());
            value |= (byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(SkimError::Malformed)
    }

    /// Takes bytes that stay.
    async fn keep(&mut self, count: usize) -> Step<Bytes> {
        if count > self.left || self.kept.len() + count > KEPT_BYTES_MAX {
            return Err(SkimError::Malformed);
        }
        while self.arrivals.buffer.len() < count {
            if !self.arrivals.more().await? {
                return Err(SkimError::Malformed);
            }
        }
        self.left -= count;
        let bytes = self.arrivals.buffer.split_to(count).freeze();
        self.kept.extend_from_slice(&bytes);
        Ok(bytes)
    }

    /// Takes bytes that do not.
    async fn skip(&mut self, count: usize) -> Step<()> {
        if count > self.left {
            return Err(SkimError::Malformed);
        }
        self.left -= count;
        let mut rest = count;
        loop {
            let here = rest.min(self.arrivals.buffer.len());
            self.arrivals.buffer.advance(here);
            rest -= here;
            if rest == 0 {
                return Ok(());
            }
            if !self.arrivals.more().await? {
                return Err(SkimError::Malformed);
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
