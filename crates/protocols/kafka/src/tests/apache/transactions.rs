//! The open transaction that generated requests meet. Each has its own, so that none depends on how fast another one ends.

use thetis_types::testing::eventually;

use super::words::{PRODUCER, TRANSACTION};
use super::{Pair, Server};
use crate::wire::*;

pub(super) fn needs_one(api: ApiKey) -> bool {
    use ApiKey::*;
    matches!(
        api,
        InitProducerId
            | AddPartitionsToTxn
            | AddOffsetsToTxn
            | EndTxn
            | WriteTxnMarkers
            | TxnOffsetCommit
            | DescribeTransactions
    )
}

impl Server {
    /// Makes a producer. Its transaction, if it `is_open`, has the first partition of `orders`, and the offsets of groups.
    pub(super) fn begin(&mut self, number: u64, is_open: bool) {
        let id = format!("{number:0width$}", width = TRANSACTION.len());
        let request = InitProducerIdRequest {
            transactional_id: Some(id.clone()),
            transaction_timeout_ms: 900_000,
            ..Default::default()
        };
        // The coordinator may still be loading.
        let began = eventually("a producer is made", || {
            self.ask(4, &request).filter(|it| it.error_code == ErrorCode::None)
        });
        let producer = began.producer_id;
        self.transaction = vec![
            (TRANSACTION.into(), id.clone().into()),
            (PRODUCER.to_be_bytes().into(), producer.to_be_bytes().into()),
        ];
        if !is_open {
            return;
        }
        let partitions = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: id.clone(),
            v3_and_below_producer_id: producer,
            v3_and_below_topics: vec![TxnTopic { name: "orders".into(), partitions: vec![0] }],
            ..Default::default()
        };
        self.ask(3, &partitions).expect("an answer");
        let offsets = AddOffsetsToTxnRequest {
            transactional_id: id,
            producer_id: producer,
            producer_epoch: 0,
            group_id: "readers".into(),
        };
        assert_eq!(self.ask(3, &offsets).expect("an answer").error_code, ErrorCode::None);
    }
}

impl Pair {
    /// A commit, its repetition, and the commit of a next transaction that has no batch yet.
    pub(super) fn compare_ends(&mut self) {
        self.apache.begin(self.asked, true);
        self.thetis.begin(self.asked, true);
        let commit = EndTxnRequest {
            transactional_id: TRANSACTION.into(),
            producer_id: PRODUCER,
            producer_epoch: 0,
            committed: true,
        };
        self.compare(5, &commit);
        eventually("the commit is complete", || {
            self.apache.ask(5, &commit).expect("an answer").error_code
                != ErrorCode::ConcurrentTransactions
        });
        self.compare(5, &commit);
        self.compare(5, &EndTxnRequest { producer_epoch: 1, ..commit });
    }
}
