//! The keys of other programs in etcd.

use async_trait::async_trait;
use bytes::Bytes;

use super::wire::{self, Compare, KeyValue, Op, Txn, TxnResponse};
use super::{Etcd, found};
use crate::Trouble;
use crate::plain::{Plain, PlainValue};

impl Etcd {
    async fn plainly(
        &self,
        condition: Option<Compare>,
        operation: Op,
    ) -> Result<TxnResponse, Trouble> {
        if let Some(marker) = self.plain_marker.get() {
            return self.transact_at(marker.clone(), condition, vec![operation]).await;
        }
        let compare = Vec::from_iter(condition);
        self.call(wire::TXN, Txn { compare, success: vec![operation], failure: Vec::new() }).await
    }

    async fn rows(&self, read: Op) -> Result<Vec<KeyValue>, Trouble> {
        Ok(found(self.plainly(None, read).await?.responses.pop())?.rows)
    }
}

#[async_trait]
impl Plain for Etcd {
    async fn adopt_marker(&self, key: String) -> Result<Option<Bytes>, Trouble> {
        let marker = match self.find_marker(&key).await? {
            Some(marker) => Some(marker),
            // For the error, if no member could tell.
            None => Plain::get(self, key.clone()).await?.map(|it| it.value),
        };
        Ok(marker.inspect(|it| _ = self.plain_marker.set((key, it.clone()))))
    }

    async fn get(&self, key: String) -> Result<Option<PlainValue>, Trouble> {
        let row = self.rows(Op::get(key)).await?.pop();
        Ok(row.map(|it| PlainValue {
            value: it.value,
            version: it.revision,
            changes: it.writes.saturating_sub(1),
        }))
    }

    async fn below(&self, parent: String) -> Result<Vec<String>, Trouble> {
        // The digit zero follows the slash.
        let rows = self.rows(Op::scan(format!("{parent}/")..format!("{parent}0"), 0)).await?;
        Ok(rows.into_iter().map(|row| row.key).collect())
    }

    async fn put(
        &self,
        key: String,
        value: Bytes,
        version: Option<i64>,
    ) -> Result<Option<i64>, Trouble> {
        let compare = Some(Compare::changed_at(key.clone(), version.unwrap_or(0)));
        let answer = self.plainly(compare, Op::put(key, value, 0)).await?;
        Ok(answer.succeeded.then_some(answer.header.ok_or_else(Trouble::incomplete)?.revision))
    }

    async fn delete(&self, key: String) -> Result<(), Trouble> {
        self.plainly(None, Op { delete: Some(wire::Delete { key }), ..Op::default() })
            .await
            .map(drop)
    }
}
