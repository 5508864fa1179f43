//! The port [`MetaStore`] over the cluster, for a member and for a node outside. Owns what each reads itself, and that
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

use crate::client::Client;
use crate::engine::Engine;
use crate::member::Member;
use crate::message::{Call, Reply};
use crate::router::Router;
use crate::session::Host;
use crate::types::unavailable;

/// How long an answer is held back until this node has seen the change. One that is cut off from the leader hears of
/// it later, and its watches wake then.
const SEEN_MAX: Duration = Duration::from_secs(1);

/// What a member and a node outside do alike.
trait Node {
    fn engine(&self) -> &Engine;
    fn router(&self) -> &Arc<Router>;
    /// How far this node has seen the log.
    fn sight(&self) -> Sight;

    fn call(&self, call: Call) -> Result<Reply, MetaError> {
        let (router, sight) = (Arc::clone(self.router()), self.sight());
        self.engine().wait(async move {
            let reply = router.call(call).await?;
            if let Reply::Changed(_, index) | Reply::Renewed(_, index) = reply {
                let _ = timeout(SEEN_MAX, sight.reach(index)).await;
            }
            Ok(reply)
        })
    }

    /// Changes something and sees it.
    fn change(&self, call: Call) -> Result<CommandOutcome, MetaError> {
        match self.call(call)? {
            Reply::Changed(answer, _) => Ok(answer),
            other => Err(nonsense(&other)),
        }
    }

    fn batch_of(&self, writes: Vec<Write>) -> Result<Vec<WriteOutcome>, MetaError> {
        check_batch(&writes)?;
        if writes.is_empty() {
            return Ok(Vec::new());
        }
        match self.change(Call::Change(Command::Batch(writes)))? {
            CommandOutcome::Outcomes(outcomes) => Ok(outcomes),
            other => Err(nonsense(&other)),
        }
    }

    fn grant(&self, ttl: Duration) -> Result<LeaseId, MetaError> {
        Leases::default().check_grant(ttl, 0)?;
        match self.change(Call::Change(Command::Grant(ttl)))? {
            CommandOutcome::Granted(lease) => Ok(lease),
            CommandOutcome::TooManyLeases => Err(Refusal::TooManyLeases.into()),
            other => Err(nonsense(&other)),
        }
    }

    fn renew(&self, lease: LeaseId) -> Result<Renewal, MetaError> {
        match self.call(Call::Renew(lease))? {
            Reply::Renewed(renewal, _) => Ok(renewal),
            other => Err(nonsense(&other)),
        }
    }

    fn end(&self, call: Call) -> Result<u64, MetaError> {
        match self.change(call)? {
            CommandOutcome::Ended(count) => Ok(count),
            other => Err(nonsense(&other)),
        }
    }
}

impl Node for Member {
    fn engine(&self) -> &Engine {
        &self.engine
    }

    fn router(&self) -> &Arc<Router> {
        &self.router
    }

    fn sight(&self) -> Sight {
        Sight::Applied(self.host.run().leader.applied.index.subscribe())
    }
}

impl Member {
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
            Sight::Applied(applied.index.subscribe()).reach(index).await;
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

/// What a node has seen of the log.
enum Sight {
    /// A member: what it has applied.
    Applied(watch::Receiver<u64>),
    /// A node outside that watches something: what it has heard.
    Heard(watch::Receiver<Option<u64>>),
    /// One that watches nothing.
    Nothing,
}

impl Sight {
    /// Returns once the node has seen the log up to this entry.
    async fn reach(self, index: u64) {
        // The senders live as long as the node.
        match self {
            Sight::Applied(mut applied) => {
                let _ = applied.wait_for(|applied| *applied >= index).await;
            }
            Sight::Heard(mut heard) => {
                let _ = heard.wait_for(|heard| heard.is_some_and(|heard| heard >= index)).await;
            }
            Sight::Nothing => {}
        }
    }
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
        self.batch_of(writes)
    }

    fn watch(&self, prefix: &Key) -> Result<Watch, MetaError> {
        self.host.run().leader.applied.replica.watch(prefix)
    }

    fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, MetaError> {
        self.grant(ttl)
    }

    fn renew_lease(&self, lease: LeaseId) -> Result<Renewal, MetaError> {
        self.renew(lease)
    }

    fn revoke_lease(&self, lease: LeaseId) -> Result<(), MetaError> {
        self.end(Call::Change(Command::End(vec![lease]))).map(drop)
    }

    fn sweep(&self) -> Result<u64, MetaError> {
        self.end(Call::Sweep)
    }
}

impl Node for Client {
    fn engine(&self) -> &Engine {
        &self.engine
    }

    fn router(&self) -> &Arc<Router> {
        &self.router
    }

    fn sight(&self) -> Sight {
        match self.news.watches.is_empty() {
            true => Sight::Nothing,
            false => Sight::Heard(self.news.heard.subscribe()),
        }
    }
}

impl MetaStore for Client {
    fn get(&self, key: &Key) -> Result<Option<Versioned>, MetaError> {
        check_key(key)?;
        match self.call(Call::Get(key.clone()))? {
            Reply::Value(found) => Ok(found),
            other => Err(nonsense(&other)),
        }
    }

    fn range(&self, range: &KeyRange, limit: usize) -> Result<Page, MetaError> {
        if limit == 0 {
            return Err(Refusal::EmptyPage.into());
        }
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        match self.call(Call::Range(range.clone(), limit))? {
            Reply::Page(page) => Ok(page),
            other => Err(nonsense(&other)),
        }
    }

    fn batch(&self, writes: Vec<Write>) -> Result<Vec<WriteOutcome>, MetaError> {
        self.batch_of(writes)
    }

    fn watch(&self, prefix: &Key) -> Result<Watch, MetaError> {
        self.follow()?;
        self.news.watches.add(prefix)
    }

    fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, MetaError> {
        self.grant(ttl)
    }

    fn renew_lease(&self, lease: LeaseId) -> Result<Renewal, MetaError> {
        self.renew(lease)
    }

    fn revoke_lease(&self, lease: LeaseId) -> Result<(), MetaError> {
        self.end(Call::Change(Command::End(vec![lease]))).map(drop)
    }

    fn sweep(&self) -> Result<u64, MetaError> {
        self.end(Call::Sweep)
    }
}
