//! FOLLOW: of a topic on this node, on another one, or of several segments. It goes on when its topic moves.

use std::io;

use bytes::Bytes;
use thetis_catalog::TopicId;
use thetis_types::Offset;

use super::{Session, SessionError};
use crate::command::{Command, Read};
use crate::error::Error;
use crate::forward::{self, Relay};
use crate::front::CommandTarget;
use crate::map::{self, Reader};
use crate::moves::Request;
use crate::reply::{Reply, records};
use crate::segments::{HeldReply, Segments};

/// Where the records of a FOLLOW come from.
pub(super) enum FollowSource {
    /// A topic on this node.
    Local(Reader),
    /// A topic on another node.
    Relayed(Box<Relay>),
    /// A topic of several segments, and where it goes on.
    Segments(TopicId, Read, Offset),
}

impl Session {
    /// Begins to follow a topic, wherever it is. Returns from which offset on, or the refusal. Writes nothing.
    pub(super) async fn follow(&mut self, mut request: Request) -> Result<Offset, Reply> {
        loop {
            let Command::Follow(read) = &request.command else { unreachable!("it is a FOLLOW") };
            match self.try_to_follow(&request, read).await {
                Ok(at) => {
                    self.followed = Some(request);
                    return Ok(at);
                }
                Err(refusal) if request.is_to_repeat(&self.front, &refusal).await => {}
                Err(refusal) => return Err(refusal),
            }
        }
    }

    async fn try_to_follow(&mut self, request: &Request, read: &Read) -> Result<Offset, Reply> {
        let Request { command, body, .. } = request;
        match self.front.target_of(command) {
            CommandTarget::Node(node) if !self.is_peer => {
                let asked = map::forward(&self.front, node, command, body, &mut self.stop);
                let (answer, peer) = asked.await?;
                let reply = Reply::of(answer);
                let Some(at) = reply.number() else {
                    peer.keep(&self.front.settings.peers);
                    return Err(reply);
                };
                self.following =
                    Some(FollowSource::Relayed(Box::new(Relay::new(peer, reply.body()))));
                Ok(at)
            }
            CommandTarget::Segments => {
                let segments = Segments::new(&self.front, &self.pace, &self.stop);
                let at = segments.place(&read.topic, &read.from).await?;
                let topic = segments.topic_id(&read.topic)?;
                self.following = Some(FollowSource::Segments(topic, read.clone(), at));
                Ok(at)
            }
            CommandTarget::Segment => Err(Error::UnknownTopic { name: read.topic.clone() }.reply()),
            CommandTarget::Here | CommandTarget::Node(_) => {
                self.following = Some(FollowSource::Local(Reader::new(&self.front, read)?));
                Ok(self.next_followed())
            }
        }
    }

    /// Following has met `refusal` at `at`. Goes on from there if the topic has moved, and otherwise ends.
    async fn follow_on(&mut self, at: Offset, mut refusal: Reply) -> Result<(), SessionError> {
        if let Some(mut request) = self.followed.take() {
            request.follow_from(at);
            if request.is_to_repeat(&self.front, &refusal).await {
                let Err(later) = self.follow(request).await else { return Ok(()) };
                refusal = later;
            }
        }
        self.write_all(&[refusal, Reply::end_at(at)]).await
    }

    /// Ends following, because another request has come. False if nothing was followed.
    pub(super) async fn stop_following(&mut self) -> Result<bool, SessionError> {
        self.followed = None;
        match &mut self.following {
            None => return Ok(false),
            // The other node says where it ends. A connection that fails here is found broken by the next read.
            Some(FollowSource::Relayed(relay)) => drop(relay.stop().await),
            Some(_) => {
                let end = Reply::end_at(self.next_followed());
                self.following = None;
                self.write(&end).await?;
            }
        }
        while let Some(FollowSource::Relayed(relay)) = &mut self.following {
            let sent = relay.next().await;
            self.relay(sent).await?;
        }
        Ok(true)
    }

    /// The first offset that the client has not got.
    pub(super) fn next_followed(&self) -> Offset {
        match &self.following {
            Some(FollowSource::Local(reader)) => reader.at(),
            Some(FollowSource::Relayed(relay)) => Offset(relay.at()),
            Some(FollowSource::Segments(.., at)) => *at,
            None => Offset(0),
        }
    }

    /// Ends following with an error.
    pub(super) async fn end_following(
        &mut self,
        refusal: Reply,
        at: Offset,
    ) -> Result<(), SessionError> {
        self.following = None;
        self.write_all(&[refusal, Reply::end_at(at)]).await
    }

    /// Ends following if the right is gone. Call it between reading and sending: the read may have waited, and found records that
    /// were appended after the right was removed.
    pub(super) async fn end_if_revoked(&mut self, at: Offset) -> Result<bool, SessionError> {
        match self.caller.as_deref().and_then(|caller| self.asked.refusal(caller)) {
            Some(refusal) => self.end_following(refusal, at).await.map(|()| true),
            None => Ok(false),
        }
    }

    /// Passes on what the node of a followed topic has sent; ends following when that is over.
    pub(super) async fn relay(&mut self, sent: io::Result<Bytes>) -> Result<(), SessionError> {
        let at = self.next_followed();
        let lost =
            |error| Reply::error(format_args!("unavailable the topic's node is gone: {error}"));
        let reply = sent.map_or_else(lost, Reply::of);
        if forward::is_end(reply.body()) || reply.is_unavailable() {
            self.following = None;
        }
        match (reply.is_unavailable(), &self.followed) {
            (false, _) => self.write(&reply).await,
            (true, Some(_)) => self.follow_on(at, reply).await,
            // The client wants no more anyway.
            (true, None) => self.write(&Reply::end_at(at)).await,
        }
    }

    /// Sends what the followed topic has; ends following when it will have no more.
    pub(super) async fn push(&mut self, is_more: bool) -> Result<(), SessionError> {
        let Some(FollowSource::Local(mut reader)) = self.following.take() else { return Ok(()) };
        if !is_more {
            return self.write(&Reply::end_at(reader.at())).await;
        }
        let at = reader.at();
        match reader.read(&self.front.settings.clients, &self.pace).await {
            Ok(_) if self.end_if_revoked(at).await? => Ok(()),
            Ok((reply, _held)) => {
                if !reply.is_empty_answer() {
                    self.write(&reply).await?;
                }
                self.following = Some(FollowSource::Local(reader));
                Ok(())
            }
            Err(error) => self.follow_on(reader.at(), error.reply()).await,
        }
    }

    /// Sends what the followed topic of several segments has; ends following when it cannot be read.
    pub(super) async fn push_segments(
        &mut self,
        (reply, _held): HeldReply,
    ) -> Result<(), SessionError> {
        let Some(FollowSource::Segments(.., at)) = &mut self.following else { return Ok(()) };
        if let Some(records) = records(reply.body()) {
            *at = records.end();
            return self.write(&reply).await;
        }
        if reply.is_empty_answer() {
            return Ok(());
        }
        let at = *at;
        self.end_following(reply, at).await
    }
}
