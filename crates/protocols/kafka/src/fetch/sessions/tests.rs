//! The rules of fetch sessions, without partitions behind them.

use bytes::Bytes;

use super::*;
use crate::wire::Records;

const START: Duration = Duration::from_secs(1_000);
const LATER: Duration = Duration::from_secs(1_000 + IDLE_MIN.as_secs());

/// Opened, and its first response sent.
fn opened(
    sessions: &mut Sessions<&'static str>,
    now: Duration,
    id: i32,
    partitions: usize,
) -> bool {
    let is_open = sessions.open(now, id, true, partitions);
    sessions.finish(now, id, "state", partitions);
    is_open
}

#[test]
fn each_request_continues_with_the_next_epoch() {
    let mut sessions = Sessions::default();
    assert_eq!(sessions.resume(7, 1, true), Err(ErrorCode::FetchSessionIdNotFound));
    assert!(opened(&mut sessions, START, 7, 3));
    assert!(!opened(&mut sessions, START, 7, 3), "the id is taken");
    for epoch in 1..4 {
        assert_eq!(sessions.resume(7, epoch + 1, true), Err(ErrorCode::InvalidFetchSessionEpoch));
        assert_eq!(sessions.resume(7, epoch, false), Err(ErrorCode::FetchSessionTopicIdError));
        assert_eq!(sessions.resume(7, epoch, true), Ok("state"));
        // Neither the same request again nor the next one before the response.
        assert_eq!(sessions.resume(7, epoch, true), Err(ErrorCode::InvalidFetchSessionEpoch));
        assert_eq!(sessions.resume(7, epoch + 1, true), Err(ErrorCode::InvalidFetchSessionEpoch));
        sessions.finish(START, 7, "state", 3);
    }
    sessions.close(7);
    assert_eq!(sessions.resume(7, 4, true), Err(ErrorCode::FetchSessionIdNotFound));
}

#[test]
fn epochs_go_round_without_those_that_have_a_meaning() {
    let mut sessions = Sessions::default();
    assert!(opened(&mut sessions, START, 7, 1));
    sessions.sessions.get_mut(&7).unwrap().epoch = i32::MAX;
    sessions.resume(7, i32::MAX, true).unwrap();
    sessions.finish(START, 7, "state", 1);
    assert_eq!(sessions.resume(7, 1, true), Ok("state"));
}

#[test]
fn a_session_that_was_closed_while_a_request_used_it_does_not_come_back() {
    let mut sessions = Sessions::default();
    assert!(opened(&mut sessions, START, 7, 3));
    sessions.resume(7, 1, true).unwrap();
    sessions.close(7);
    sessions.finish(START, 7, "state", 3);
    assert_eq!(sessions.resume(7, 2, true), Err(ErrorCode::FetchSessionIdNotFound));
    assert_eq!((sessions.partitions, sessions.idle.len()), (0, 0));
}

#[test]
fn the_longest_idle_session_makes_room_and_no_other() {
    let mut sessions = Sessions::default();
    for id in 1..=i32::try_from(SESSIONS_MAX).unwrap() {
        assert!(opened(
            &mut sessions,
            START + Duration::from_millis(id.unsigned_abs().into()),
            id,
            1
        ));
    }
    let new = i32::MAX;
    assert!(!opened(&mut sessions, START + IDLE_MIN, new, 1), "all were used a moment ago");
    // The first is in use, however long that takes.
    sessions.resume(1, 1, true).unwrap();
    assert!(opened(&mut sessions, START + IDLE_MIN + Duration::from_millis(2), new, 1));
    sessions.finish(LATER, 1, "state", 1);
    assert_eq!(sessions.resume(2, 1, true), Err(ErrorCode::FetchSessionIdNotFound));
    for id in [1, 3, new] {
        let epoch = if id == 1 { 2 } else { 1 };
        assert_eq!(sessions.resume(id, epoch, true), Ok("state"), "{id}");
    }
}

#[test]
fn partitions_have_a_limit_of_their_own() {
    let mut sessions = Sessions::default();
    assert!(!opened(&mut sessions, START, 1, PARTITIONS_MAX + 1));
    assert!(opened(&mut sessions, START, 1, PARTITIONS_MAX - 10));
    assert!(opened(&mut sessions, START, 2, 10));
    assert!(!opened(&mut sessions, START, 3, 1));
    // One that grows too far goes itself if the others are in use.
    sessions.resume(2, 1, true).unwrap();
    sessions.finish(START, 2, "state", 11);
    assert_eq!(sessions.resume(2, 2, true), Err(ErrorCode::FetchSessionIdNotFound));
    assert_eq!(sessions.partitions, PARTITIONS_MAX - 10);
    assert!(opened(&mut sessions, LATER, 3, PARTITIONS_MAX), "the first is idle for long enough");
    assert_eq!(sessions.resume(1, 1, true), Err(ErrorCode::FetchSessionIdNotFound));
}

fn answer(
    high_watermark: i64,
    log_start_offset: i64,
    records: &'static [u8],
) -> FetchPartitionResponse {
    let parts = if records.is_empty() { vec![] } else { vec![Bytes::from_static(records)] };
    let records = Records { parts, ..Records::default() };
    FetchPartitionResponse { high_watermark, log_start_offset, records, ..Default::default() }
}

#[test]
fn a_client_is_told_what_it_does_not_know() {
    let mut told = ReportedOffsets::NOTHING;
    let mut hear = |offset, answer: Result<FetchPartitionResponse, ErrorCode>| {
        let Turn { is_news, next } = told.update(offset, answer.as_ref().map_err(|code| *code));
        (is_news, next)
    };
    assert_eq!(hear(5, Ok(answer(5, 0, b""))), (true, Next::Rests), "it was never mentioned");
    assert_eq!(hear(5, Ok(answer(5, 0, b""))), (false, Next::Rests));
    assert_eq!(hear(5, Ok(answer(5, 3, b""))), (true, Next::Rests), "the log starts later");
    assert_eq!(
        hear(5, Ok(answer(6, 3, b""))),
        (true, Next::Stays),
        "there was no room for records"
    );
    assert_eq!(hear(5, Ok(answer(6, 3, b""))), (false, Next::Stays));
    assert_eq!(hear(5, Ok(answer(6, 3, b"batch"))), (true, Next::Last));
    assert_eq!(hear(5, Ok(answer(6, 3, b"batch"))), (true, Next::Last), "it asked for it again");
    assert_eq!(hear(6, Ok(answer(6, 3, b""))), (false, Next::Rests));
    for _ in 0..2 {
        assert_eq!(hear(6, Err(ErrorCode::UnknownTopicId)), (true, Next::Stays));
    }
    assert_eq!(hear(6, Ok(answer(6, 3, b""))), (true, Next::Rests), "the error is gone");
    let diverging_epoch = DivergingEpoch { epoch: 1, end_offset: 2 };
    let diverging = FetchPartitionResponse { diverging_epoch, ..answer(6, 3, b"") };
    assert_eq!(hear(6, Ok(diverging)), (true, Next::Stays));
}
