//! Who a client is, and what it may do: the row of each command in the table of rights, the right that a READ or FOLLOW
//! has to keep while it waits, and the entries of changes in the audit trail.

use subtle::ConstantTimeEq as _;
use thetis_access::audit::Entry;
use thetis_access::rights::{Effect, Protocol, Row, text};
use thetis_access::{ANONYMOUS, Bearer, Caller, Denied, Login, Resource};

use crate::command::{Command, Secret};
use crate::front::Front;
use crate::reply::Reply;

/// Who says this, and the end of its token if that has one; none if it is wrong.
pub(crate) async fn authenticate(
    front: &Front,
    said: &Secret,
    host: &str,
) -> Option<(Caller, Option<i64>)> {
    let Front { settings, access, .. } = front;
    let method = if said.user.is_some() { "password" } else { "token" };
    let login = Login { access, protocol: Protocol::Text, host, method };
    let caller = |user| Caller::new(access, user, host.to_owned());
    let checked = match (&said.user, &settings.token) {
        (Some(user), _) => {
            let checked = login.check_password(user, &said.secret).await;
            checked.map(|()| caller(user)).map_err(|why| why.to_string())
        }
        (None, Some(token)) if token.as_bytes().ct_eq(said.secret.as_bytes()).into() => {
            Ok(caller(ANONYMOUS).unrestricted())
        }
        (None, token) if settings.authenticates || token.is_none() => {
            let check = || login.by_token(&said.secret);
            match access.issuer().map(|_| tokio::task::block_in_place(check)) {
                Some(Some(Bearer { user, groups, expires })) => {
                    let caller = Caller::in_groups(access, &user, groups, host.to_owned());
                    return Some((caller, Some(expires)));
                }
                // A listener that needs no login accepts any token.
                _ if !settings.authenticates => return Some((caller(ANONYMOUS), None)),
                Some(None) => return None,
                None => Err("wrong token".to_owned()),
            }
        }
        (None, _) => Err("wrong token".to_owned()),
    };
    match &checked {
        Ok(_) => login.succeeded(said.user.as_deref().unwrap_or(ANONYMOUS)),
        Err(why) => login.failed(said.user.as_deref().unwrap_or_default(), why),
    }
    checked.ok().map(|caller| (caller, None))
}

/// The row of a command, and the topic that it names.
pub(crate) fn row_of(command: &Command) -> (&'static Row, Option<&str>) {
    let row = match command {
        Command::Register { topic, .. } => return (text::REGISTER, Some(topic)),
        Command::Drop { topic } => return (text::DROP, Some(topic)),
        Command::Put { .. } => text::PUT,
        Command::Get { .. } => text::GET,
        Command::State { .. } => text::STATE,
        Command::Metrics => text::METRICS,
        Command::Fetch { .. } => text::FETCH,
        Command::Hello => text::HELLO,
        Command::Auth(_) => text::AUTH,
        Command::Append(_) => text::APPEND,
        Command::Read(_) => text::READ,
        Command::Follow(_) => text::FOLLOW,
        Command::Stop => text::STOP,
        Command::Cursor { .. } => text::CURSOR,
        Command::Cursors { .. } => text::CURSORS,
        Command::Ack { .. } => text::ACK,
        Command::Seek { .. } => text::SEEK,
        Command::Forget { .. } => text::FORGET,
        Command::Acquire { .. } => text::ACQUIRE,
        Command::Renew { .. } => text::RENEW,
        Command::Release { .. } => text::RELEASE,
        Command::Attempt { .. } => text::ATTEMPT,
        Command::Resolve { .. } => text::RESOLVE,
        Command::Topics => text::TOPICS,
        Command::Trim { .. } => text::TRIM,
        Command::Limits => text::LIMITS,
        Command::Peer => text::PEER,
    };
    (row, command.topic())
}

/// What is left to do about a connection's last request.
#[derive(Default)]
pub(crate) struct LastRequest {
    /// The topic of a READ or FOLLOW, which may outlast the right to it.
    reading: Option<(&'static Row, String)>,
    change: Option<Entry>,
    /// Its word.
    pub(crate) name: &'static str,
    /// An ACQUIRE or RENEW, whose session may outlast the right, too.
    pub(crate) leasing: Option<Command>,
}

impl LastRequest {
    /// Takes the next request. The error is the text of its refusal.
    pub(crate) fn begin(&mut self, caller: &Caller, command: &Command) -> Result<(), String> {
        *self = LastRequest::default();
        let (row, topic) = row_of(command);
        self.name = row.name;
        if row.needs.is_empty() {
            return Ok(());
        }
        let attempt = caller.attempt(row);
        if row.effect == Effect::Lists {
            return attempt.check_informed().map_err(|it| refusal(&it));
        }
        let Some(topic) = topic else { return attempt.check_cluster().map_err(|it| refusal(&it)) };
        attempt.check(Resource::Topic, topic).map_err(|it| refusal(&it))?;
        if matches!(command, Command::Read(_) | Command::Follow(_)) {
            self.reading = Some((row, topic.to_owned()));
        }
        if matches!(command, Command::Acquire { .. } | Command::Renew { .. }) && !caller.is_free() {
            self.leasing = Some(command.clone());
        }
        if row.effect == Effect::Changes {
            self.change = Some(attempt.change(Resource::Topic, topic).detail(detail(command)));
        }
        Ok(())
    }

    /// Records the outcome of a change. Returns the reply to send instead, if a READ has lost its right while it waited.
    pub(crate) fn end(&mut self, caller: Option<&Caller>, reply: &Reply) -> Option<Reply> {
        if let Some(entry) = self.change.take() {
            entry.end(reply.body().strip_prefix(b"ERR ").map(String::from_utf8_lossy));
        }
        // A FOLLOW goes on, and is ended by `revoked`.
        self.reading.as_ref().filter(|(row, _)| *row == text::READ)?;
        self.refusal(caller?)
    }

    pub(crate) fn is_reading(&self) -> bool {
        self.reading.is_some()
    }

    /// Waits until the client may no longer read the topic; returns what it is told. Cancel safe.
    pub(crate) async fn revoked(&self, caller: Option<&Caller>) -> Reply {
        let Some(caller) = caller else { return std::future::pending().await };
        loop {
            let generation = caller.generation();
            if let Some(refusal) = self.refusal(caller) {
                return refusal;
            }
            caller.changed(generation).await;
        }
    }

    pub(crate) fn refusal(&self, caller: &Caller) -> Option<Reply> {
        let (row, topic) = self.reading.as_ref()?;
        let denied = caller.attempt(row).check(Resource::Topic, topic).err()?;
        Some(Reply::error(refusal(&denied)))
    }
}

fn refusal(denied: &Denied) -> String {
    format!("{} {denied}", if denied.is_passing { "unavailable" } else { "denied" })
}

/// What the audit trail says of a change besides its topic.
fn detail(command: &Command) -> String {
    match command {
        Command::Trim { before, .. } => format!("before {}", before.0),
        Command::Cursor { name, at, .. } | Command::Seek { name, to: at, .. } => {
            format!("cursor {name} at {at:?}")
        }
        Command::Forget { name, .. } => format!("cursor {name}"),
        _ => String::new(),
    }
}
