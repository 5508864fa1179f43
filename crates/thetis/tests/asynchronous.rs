//! The named reader for async code, `futures::Stream`, and flushing and closing without blocking.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, its functions too")]

use std::task::Poll;

use tempfile::tempdir;
use thetis::{Error, Flush, Offset, Options, Record, Thetis};

use crate::promises::poll_once;

fn offset(next: Option<Result<Record, Error>>) -> u64 {
    next.unwrap().unwrap().offset.0
}

#[tokio::test]
async fn an_async_reader_skips_nothing_and_continues_at_its_commit() {
    let dir = tempdir().unwrap();
    for from in [0, 2] {
        let thetis = Thetis::open(&dir).unwrap();
        let stream = thetis.stream("orders").unwrap();
        stream.append_batch_async(["a", "b", "c"]).await.unwrap();
        let mut reader = stream.reader_async("r").await.unwrap();
        for expected in from..stream.end().0 {
            let next = match poll_once(reader.next()) {
                Poll::Ready(next) => next,
                Poll::Pending => reader.next().await,
            };
            assert_eq!(offset(next), expected);
        }
        assert!(matches!(reader.commit(stream.end().plus(1)).await, Err(Error::PastEnd { .. })));
        drop(poll_once(reader.commit(Offset(from + 1))));
        reader.commit(Offset(from + 2)).await.unwrap();
        reader.commit(Offset(0)).await.unwrap();
        assert_eq!((reader.saved(), reader.position()), (Offset(from + 2), stream.end()));
        drop((reader, stream));
        thetis.close_async().await.unwrap();
    }
}

#[tokio::test]
async fn an_async_reader_waits_seeks_past_a_trim_and_ends_at_the_close() {
    let dir = tempdir().unwrap();
    let thetis = Thetis::open(&dir).unwrap();
    let stream = thetis.stream("orders").unwrap();
    let mut reader = stream.reader_async("r").await.unwrap();
    stream.trim(stream.append("a").unwrap().range.end).unwrap();
    assert!(matches!(reader.next().await, Some(Err(Error::Trimmed { .. }))));
    reader.seek(stream.start()).await.unwrap();
    assert!(poll_once(reader.next()).is_pending());
    let task = tokio::spawn(async move { (reader.next().await, reader.next().await) });
    tokio::task::yield_now().await;
    stream.append_async("b").await.unwrap();
    thetis.close_async().await.unwrap();
    let (first, second) = task.await.unwrap();
    assert_eq!((offset(first), second.is_none()), (1, true));
}

#[cfg(feature = "futures")]
#[tokio::test]
async fn followers_and_async_readers_are_streams() {
    async fn first(
        mut all: impl futures_core::Stream<Item = Result<Record, Error>> + Unpin,
    ) -> u64 {
        offset(
            std::future::poll_fn(|context| std::pin::Pin::new(&mut all).poll_next(context)).await,
        )
    }
    let dir = tempdir().unwrap();
    let stream = Thetis::open(&dir).unwrap().stream("orders").unwrap();
    stream.append_batch(["a", "b"]).unwrap();
    assert_eq!(first(stream.follow_async(Offset(1)).unwrap()).await, 1);
    assert_eq!(first(stream.reader_async("r").await.unwrap()).await, 0);
}

#[tokio::test]
async fn an_async_flush_makes_the_records_durable() {
    let dir = tempdir().unwrap();
    let thetis = Thetis::open_with(&dir, Options::default().flush(Flush::Never)).unwrap().0;
    let stream = thetis.stream("orders").unwrap();
    stream.append("a").unwrap();
    assert_eq!((stream.flush_async().await.unwrap(), stream.durable_end()), (Offset(1), Offset(1)));
    stream.append("b").unwrap();
    thetis.flush_async().await.unwrap();
    assert_eq!(stream.durable_end(), Offset(2));
}
