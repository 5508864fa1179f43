//! The port [`MetaStore`] over the cluster. Owns what a member reads itself, and that
//! a node whose change was answered has seen it: its watches are awake then, and its next read finds it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use thetis_meta::replica::{Command, CommandOutcome, Replica};
use thetis_meta::{
    Key, KeyRange, LeaseId, Leases, MetaError, MetaStore, Page, Refusal, Renewal, Versioned, Watch,
    Write, WriteOutcome, check_batch, check_key,
};
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};

use crate::member::Member;
use crate::message::{Call, Reply};
use crate::session::Host;
use crate::types::unavailable;

/// How long an answer is held back until this node has seen the change. One that is cut off from the leader hears of
/// it later, and its watches wake then.
const SEEN_MAX: Duration = Duration::from_secs(1);

impl Member {
    fn call(&self, call: Call) -> Result<Reply, MetaError> {
        let router = Arc::clone(&self.router);
        let applied = self.host.run().leader.applied.index.subscribe();
        self.engine.wait(async move {
            let reply = router.call(call).await?;
            if let Reply::Changed(_, index) | Reply::Renewed(_, index) = reply {
                let _ = timeout(SEEN_MAX, await_applied(applied, index)).await;
            }
            Ok(reply)
        })
    }

    /// Changes something and sees it.
    fn commit(&self, call: Call) -> Result<CommandOutcome, MetaError> {
        match self.call(call)? {
            Reply::Changed(answer, _) => Ok(answer),
            other => Err(nonsense(&other)),
        }
    }

    fn end(&self, call: Call) -> Result<u64, MetaError> {
        match self.commit(call)? {
            CommandOutcome::Ended(count) => Ok(count),
            other => Err(nonsense(&other)),
        }
    }

    /// Reads what is applied here once that is current.
    fn read<T: Send + 'static>(
        &self,
        read: impl Fn(&Replica) -> Result<T, MetaError> + Send + 'static,
    ) -> Result<T, MetaError> {
        let router = Arc::clone(&self.router);
        let host = self.host.clone();
        self.engine.wait(async move {
            let current = match router.call(Call::Barrier).await? {
                Reply::Ready(index) => index,
                other => return Err(nonsense(&other)),
            };
            tokio::select! {
                found = timeout(READ_MAX, read_at(host, current, read)) => found.unwrap_or_else(|_| {
                    let what = format!("this member is behind the leader by more than {READ_MAX:?}");
                    Err(unavailable(io::Error::other(what)))
                }),
                why = router.stopped() => Err(unavailable(why)),
            }
        })
    }
}

/// Reads once the log is applied up to `index`. A read that meets damage waits for the repair.
async fn read_at<T>(
    host: Host,
    index: u64,
    read: impl Fn(&Replica) -> Result<T, MetaError>,
) -> Result<T, MetaError> {
    let mut runs = host.run.subscribe();
    loop {
        let run = Arc::clone(&runs.borrow_and_update());
        let applied = &run.leader.applied;
        let current = async {
            await_applied(applied.index.subscribe(), index).await;
            while !run.is_readable() {
                sleep(READ_AGAIN).await;
            }
        };
        tokio::select! {
            () = current => {}
            _ = runs.changed() => continue,
        }
        match block_in_place(|| read(&applied.replica)) {
            Err(_) if applied.replica.file().damage().is_some() || !run.is_running() => {
                let _ = runs.changed().await;
            }
            found => return found,
        }
    }
}

/// How long a read may wait until this member has what the leader has.
const READ_MAX: Duration = Duration::from_secs(10);

/// Pause of a read that waits for the first message of the leader.
const READ_AGAIN: Duration = Duration::from_millis(10);

/// Returns once the log is applied up to this entry.
async fn await_applied(mut applied: watch::Receiver<u64>, index: u64) {
    let _ = applied.wait_for(|applied| *applied >= index).await;
}

fn nonsense(reply: &dyn std::fmt::Debug) -> MetaError {
    let what = format!("the leader sent an unexpected response: {reply:?}");
    MetaError::Unknown { cause: Arc::new(io::Error::other(what)) }
}

impl MetaStore for Member {
    fn get(&self, key: &Key) -> Result<Option<Versioned>, MetaError> {
        check_key(key)?;
        let key = key.clone();
        self.read(move |replica| replica.get(&key))
    }

    fn get_all(&self, keys: &[Key]) -> Result<Vec<Option<Versioned>>, MetaError> {
        keys.iter().try_for_each(check_key)?;
        let keys = keys.to_vec();
        self.read(move |replica| keys.iter().map(|key| replica.get(key)).collect())
    }

    fn range(&self, range: &KeyRange, limit: usize) -> Result<Page, MetaError> {
        if limit == 0 {
            return Err(Refusal::EmptyPage.into());
        }
        let range = range.clone();
        self.read(move |replica| replica.range(&range, limit))
    }

    fn batch(&self, writes: Vec<Write>) -> Result<Vec<WriteOutcome>, MetaError> {
        check_batch(&writes)?;
        if writes.is_empty() {
            return Ok(Vec::new());
        }
        match self.commit(Call::Change(Command::Batch(writes)))? {
            CommandOutcome::Outcomes(outcomes) => Ok(outcomes),
            other => Err(nonsense(&other)),
        }
    }

    fn watch(&self, prefix: &Key) -> Result<Watch, MetaError> {
        self.host.run().leader.applied.replica.watch(prefix)
    }

    fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, MetaError> {
        Leases::default().check_grant(ttl, 0)?;
        match self.commit(Call::Change(Command::Grant(ttl)))? {
            CommandOutcome::Granted(lease) => Ok(lease),
            CommandOutcome::TooManyLeases => Err(Refusal::TooManyLeases.into()),
            other => Err(nonsense(&other)),
        }
    }

    fn renew_lease(&self, lease: LeaseId) -> Result<Renewal, MetaError> {
        match self.call(Call::Renew(lease))? {
            Reply::Renewed(renewal, _) => Ok(renewal),
            other => Err(nonsense(&other)),
        }
    }

    fn revoke_lease(&self, lease: LeaseId) -> Result<(), MetaError> {
        self.end(Call::Change(Command::End(vec![lease]))).map(drop)
    }

    fn sweep(&self) -> Result<u64, MetaError> {
        self.end(Call::Sweep)
    }
}
