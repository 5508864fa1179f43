//! The few calls to ZooKeeper that a client of BookKeeper needs, one at a time. There are no watches, and nothing lives in
//! a session, so one that has ended is simply replaced.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use parking_lot::Mutex;
use thetis_types::clock::{Clock, Entropy};

use super::outage::Outage;
use super::registry::Tree;
use super::session::{
    Dial, NO_NODE, Servers, Session, garbled, is_denied, number_at, sized, take_sized, take_text,
};
use super::{Error, Url};

/// Names in one answer. Only bookies, counters and a part of a store's ledgers are listed.
const CHILDREN_MAX: usize = 100_000;

const CREATE: i32 = 1;
const DELETE: i32 = 2;
const GET: i32 = 4;
const SET: i32 = 5;
const GET_ACL: i32 = 6;
const CHILDREN: i32 = 8;
const SYNC: i32 = 9;

const PERSISTENT: i32 = 0;
const EPHEMERAL_SEQUENTIAL: i32 = 3;

/// Bytes of what is said of a node, and where its version is in them.
const STAT_BYTES: usize = 68;
const VERSION_AT: usize = 32;

pub(super) struct ZooKeeper {
    root: String,
    servers: Arc<Servers>,
    clock: Arc<dyn Clock>,
    kept: Mutex<Kept>,
    /// The rights of the root, which new nodes get too: bookies must be able to read them.
    rights: Bytes,
}

/// What one call leaves to the next.
#[derive(Default)]
struct Kept {
    /// With the time of its last use.
    session: Option<(Session, Duration)>,
    /// The server that answered last, or the one after it if it has failed since.
    server: usize,
}

impl ZooKeeper {
    pub(super) fn new(
        url: &Url,
        dial: Dial,
        clock: &Arc<dyn Clock>,
        entropy: &Arc<dyn Entropy>,
    ) -> Result<ZooKeeper, Error> {
        let servers = Servers {
            addresses: url.servers.clone(),
            dial,
            login_file: url.zookeeper_login_file.clone(),
            entropy: Arc::clone(entropy),
            outage: Outage::new(url, clock),
        };
        let mut new = ZooKeeper {
            root: url.root.clone(),
            servers: Arc::new(servers),
            clock: Arc::clone(clock),
            kept: Mutex::default(),
            rights: Bytes::new(),
        };
        let rights = new.call(GET_ACL, &url.root, &[], |it| {
            Ok(it.slice(..it.len().saturating_sub(STAT_BYTES)))
        })?;
        new.rights = rights.unwrap_or_default();
        Ok(new)
    }

    /// Asks in the session that is there, then in new ones. So a change may be refused because of its own first try.
    fn call<T>(
        &self,
        operation: i32,
        path: &str,
        rest: &[&[u8]],
        read: impl Fn(Bytes) -> io::Result<T>,
    ) -> Result<Result<T, i32>, Error> {
        let body = [sized(path), rest.concat()].concat();
        let away = |why| Error::Away(format!("BookKeeper's ZooKeeper is unavailable ({why})"));
        let (servers, mut kept) = (&self.servers, self.kept.lock());
        let mut tries = 0;
        loop {
            let now = self.clock.monotonic();
            let mut session = match kept.session.take() {
                Some((session, used)) if now < used + session.idle_max => session,
                _ => servers.begin(kept.server).map_err(away)?,
            };
            let server = session.server;
            let reply = session.call(operation, &body).and_then(|reply| match reply {
                Ok(body) => read(body).map(Ok),
                Err(code) => Ok(Err(code)),
            });
            let error = match reply {
                Ok(reply) => {
                    servers.outage.end();
                    *kept = Kept { session: Some((session, self.clock.monotonic())), server };
                    return Ok(reply);
                }
                Err(error) => error,
            };
            kept.server = server + 1;
            tries += 1;
            if tries > servers.addresses.len() && (is_denied(&error) || !servers.outage.waits()) {
                return Err(away(servers.failure(server, &error)));
            }
        }
    }

    /// Creates a node with those above it, and returns its path; `None` if it exists.
    fn create(&self, path: &str, value: &[u8], mode: i32) -> Result<Option<String>, Error> {
        let create = || {
            self.call(
                CREATE,
                path,
                &[&sized(value), &self.rights, &mode.to_be_bytes()],
                |mut it| take_text(&mut it),
            )
        };
        let parent = path.rsplit_once('/').filter(|(parent, _)| parent.len() > self.root.len());
        match (create()?, parent) {
            (Err(NO_NODE), Some((parent, _))) => {
                self.create(parent, &[], PERSISTENT)?;
                Ok(create()?.ok())
            }
            (created, _) => Ok(created.ok()),
        }
    }
}

impl Tree for ZooKeeper {
    fn get(&self, path: &str) -> Result<Option<(Vec<u8>, i64)>, Error> {
        // A follower may be behind.
        let _ = self.call(SYNC, path, &[], |_| Ok(()))?;
        let read =
            |mut body| Ok((take_sized(&mut body)?.into(), number_at(&body, VERSION_AT)?.into()));
        Ok(self.call(GET, path, &[&[0]], read)?.ok())
    }

    fn children(&self, path: &str) -> Result<Vec<String>, Error> {
        let read = |mut body: Bytes| match usize::try_from(body.try_get_i32()?).unwrap_or(0) {
            count @ ..=CHILDREN_MAX => (0..count).map(|_| take_text(&mut body)).collect(),
            _ => Err(garbled()),
        };
        Ok(self.call(CHILDREN, path, &[&[0]], read)?.unwrap_or_default())
    }

    fn put(&self, path: &str, value: &[u8], version: Option<i64>) -> Result<Option<i64>, Error> {
        let Some(version) = version else {
            return Ok(self.create(path, value, PERSISTENT)?.map(|_| 0));
        };
        let read = |body: Bytes| Ok(number_at(&body, VERSION_AT)?.into());
        Ok(self.call(SET, path, &[&sized(value), &version.to_be_bytes()[4..]], read)?.ok())
    }

    fn delete(&self, path: &str) -> Result<(), Error> {
        self.call(DELETE, path, &[&(-1_i32).to_be_bytes()], |_| Ok(())).map(drop)
    }

    fn count(&self, path: &str) -> Result<i64, Error> {
        let prefix = format!("{path}/ID-");
        let made = self.create(&prefix, &[], EPHEMERAL_SEQUENTIAL)?.unwrap_or_default();
        let Some(number) = made.strip_prefix(&prefix).and_then(|it| it.parse().ok()) else {
            return Err(Error::Away(format!(
                "BookKeeper's ZooKeeper gives no number under {path}"
            )));
        };
        // Otherwise it ends with its session.
        let _ = self.delete(&made);
        Ok(number)
    }
}
