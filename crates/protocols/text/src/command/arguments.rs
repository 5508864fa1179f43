//! Reads the requests that have a header line of words and, behind its newline, bytes that nobody looks into.

use std::time::Duration;

use bytes::Bytes;
use thetis_stream::Session;
use thetis_types::{AttemptId, Epoch, Offset};

use super::{
    APPEND_RECORDS_MAX, Append, Command, From, LEASE_MAX, Malformed, READ_BYTES_DEFAULT,
    READ_BYTES_MAX, READ_RECORDS_DEFAULT, READ_RECORDS_MAX, READ_WAIT_MAX, Read,
};
use crate::cursor::CURSOR_NAME_BYTES_MAX;

/// The words of a header and the bytes behind it.
pub(super) struct Arguments<'a> {
    word: &'static str,
    words: std::iter::Peekable<std::str::SplitAsciiWhitespace<'a>>,
    bytes: Bytes,
}

impl Arguments<'_> {
    pub(super) fn of<'a>(word: &'static str, body: &'a Bytes) -> Result<Arguments<'a>, Malformed> {
        let end = body.iter().position(|byte| *byte == b'\n');
        let header = &body[word.len()..end.unwrap_or(body.len())];
        let header = std::str::from_utf8(header).map_err(|_| Malformed::NotText)?;
        let bytes = end.map_or_else(Bytes::new, |end| body.slice(end + 1..));
        Ok(Arguments { word, words: header.split_ascii_whitespace().peekable(), bytes })
    }

    pub(super) fn command(mut self) -> Result<Command, Malformed> {
        let command = match self.word {
            "APPEND" => return self.append(),
            "READ" => Command::Read(self.read(true)?),
            "FOLLOW" => Command::Follow(self.read(false)?),
            "FETCH" => {
                let topic = self.topic()?;
                let segment = self.number("segment")?;
                let offset = self.offset()?;
                match segment {
                    1 => Command::Fetch { topic, offset },
                    _ => return Err(self.fault(format!("segment {segment} does not exist; use 1"))),
                }
            }
            "HELLO" => Command::Hello,
            "STOP" => Command::Stop,
            "TOPICS" => Command::Topics,
            "LIMITS" => Command::Limits,
            "PEER" => Command::Peer,
            word => self.of_topic(word)?,
        };
        self.finish(command)
    }

    /// Commands of one topic with fixed arguments.
    fn of_topic(&mut self, word: &str) -> Result<Command, Malformed> {
        let topic = self.topic()?;
        Ok(match word {
            "CURSOR" => {
                let name = self.cursor_name()?;
                let at = if self.words.peek().is_some() { self.place()? } else { From::Start };
                Command::Cursor { topic, name, at }
            }
            "CURSORS" => Command::Cursors { topic },
            "ACK" => {
                let (name, offset) = (self.cursor_name()?, self.offset()?);
                let is_relaxed = self.words.next_if_eq(&"relaxed").is_some();
                Command::Ack { topic, name, offset, is_relaxed }
            }
            "SEEK" => Command::Seek { topic, name: self.cursor_name()?, to: self.place()? },
            "FORGET" => Command::Forget { topic, name: self.cursor_name()? },
            "ACQUIRE" => Command::Acquire { topic, lease: self.lease()? },
            "RENEW" => Command::Renew { topic, session: self.session()?, lease: self.lease()? },
            "RELEASE" => Command::Release { topic, session: self.session()? },
            "ATTEMPT" => Command::Attempt { topic },
            "RESOLVE" => Command::Resolve { topic, attempt: self.attempt()? },
            "TRIM" => Command::Trim { topic, before: self.offset()? },
            "DROP" => Command::Drop { topic },
            _ => return Err(Malformed::Unknown),
        })
    }

    fn append(mut self) -> Result<Command, Malformed> {
        let topic = self.topic()?;
        let (mut expected, mut session, mut attempt) = (None, None, AttemptId::NONE);
        while let Some((name, value)) = self.words.peek().and_then(|word| word.split_once('=')) {
            match name {
                "expect" => expected = Some(Offset(self.parse("offset", value)?)),
                "session" => session = Some(self.parse_session(value)?),
                "attempt" => attempt = value.parse().map_err(|fault| self.fault(fault))?,
                _ => return Err(self.fault(format!("{name}= is not known here"))),
            }
            self.words.next();
        }
        let mut values = Vec::new();
        while self.words.peek().is_some() {
            let length = usize::try_from(self.number("length")?).unwrap_or(usize::MAX);
            if length > self.bytes.len() {
                let left = self.bytes.len();
                return Err(self.fault(format!("a length of {length} with {left} bytes left")));
            }
            if values.len() == APPEND_RECORDS_MAX {
                return Err(self.fault(format!("more than {APPEND_RECORDS_MAX} records")));
            }
            values.push(self.bytes.split_to(length));
        }
        if values.is_empty() {
            return Err(self.fault("a length is missing".to_owned()));
        }
        self.finish(Command::Append(Append { topic, expected, session, attempt, values }))
    }

    fn read(&mut self, may_wait: bool) -> Result<Read, Malformed> {
        let topic = self.topic()?;
        let from = match self.words.next_if(|word| word.starts_with('@')) {
            Some(name) => From::Cursor(name[1..].to_owned()),
            None => self.place()?,
        };
        let mut read = Read {
            topic,
            from,
            records_max: READ_RECORDS_DEFAULT,
            bytes_max: READ_BYTES_DEFAULT,
            wait: Duration::ZERO,
        };
        while let Some((name, value)) = self.words.peek().and_then(|word| word.split_once('=')) {
            match name {
                "records" => read.records_max = self.within(name, value, READ_RECORDS_MAX)?,
                "bytes" => read.bytes_max = self.within(name, value, READ_BYTES_MAX)?,
                "wait" if may_wait => {
                    read.wait = self.milliseconds(value, READ_WAIT_MAX)?;
                }
                _ => return Err(self.fault(format!("{name}= is not known here"))),
            }
            self.words.next();
        }
        Ok(read)
    }

    fn finish(&mut self, command: Command) -> Result<Command, Malformed> {
        if let Some(word) = self.words.next() {
            return Err(self.fault(format!("{word:?} is one word too many")));
        }
        match self.bytes.len() {
            0 => Ok(command),
            bytes => Err(self.fault(format!("{bytes} bytes too many behind the header"))),
        }
    }

    fn fault(&self, fault: String) -> Malformed {
        Malformed::Arguments { word: self.word, fault }
    }

    fn next(&mut self, what: &str) -> Result<&str, Malformed> {
        let missing =
            Malformed::Arguments { word: self.word, fault: format!("a {what} is missing") };
        self.words.next().ok_or(missing)
    }

    fn text(&mut self, what: &str) -> Result<String, Malformed> {
        self.next(what).map(str::to_owned)
    }

    fn topic(&mut self) -> Result<String, Malformed> {
        self.text("topic")
    }

    fn cursor_name(&mut self) -> Result<String, Malformed> {
        let name = self.text("cursor's name")?;
        if name.len() > CURSOR_NAME_BYTES_MAX {
            let fault = format!("a cursor's name is longer than {CURSOR_NAME_BYTES_MAX} bytes");
            return Err(self.fault(fault));
        }
        Ok(name)
    }

    fn number(&mut self, what: &str) -> Result<u64, Malformed> {
        let text = self.text(what)?;
        self.parse(what, &text)
    }

    fn parse(&self, what: &str, text: &str) -> Result<u64, Malformed> {
        text.parse().map_err(|_| self.fault(format!("{text:?} is not a {what}")))
    }

    fn offset(&mut self) -> Result<Offset, Malformed> {
        self.number("offset").map(Offset)
    }

    fn place(&mut self) -> Result<From, Malformed> {
        let text = self.text("offset")?;
        match text.as_str() {
            "start" => Ok(From::Start),
            "end" => Ok(From::End),
            text => self.parse("offset", text).map(Offset).map(From::At),
        }
    }

    fn within(&self, name: &str, text: &str, max: usize) -> Result<usize, Malformed> {
        let number = usize::try_from(self.parse("number", text)?).unwrap_or(usize::MAX);
        if number == 0 || number > max {
            return Err(self.fault(format!("{name}={text} is outside 1 to {max}")));
        }
        Ok(number)
    }

    fn milliseconds(&self, text: &str, max: Duration) -> Result<Duration, Malformed> {
        let time = Duration::from_millis(self.parse("number of milliseconds", text)?);
        if time > max {
            return Err(self.fault(format!("{text} ms is more than {} ms", max.as_millis())));
        }
        Ok(time)
    }

    fn lease(&mut self) -> Result<Duration, Malformed> {
        let text = self.text("lease in milliseconds")?;
        let lease = self.milliseconds(&text, LEASE_MAX)?;
        if lease.is_zero() {
            return Err(self.fault("a lease of 0 ms holds nothing".to_owned()));
        }
        Ok(lease)
    }

    fn session(&mut self) -> Result<Session, Malformed> {
        let text = self.text("session")?;
        self.parse_session(&text)
    }

    fn parse_session(&self, text: &str) -> Result<Session, Malformed> {
        let read = || {
            let (epoch, token) = text.split_once('-')?;
            let epoch: Epoch = epoch.parse().ok()?;
            Some(Session { epoch, token: u64::from_str_radix(token, 16).ok()? })
        };
        read().ok_or_else(|| self.fault(format!("{text:?} is not a session as ACQUIRE names it")))
    }

    fn attempt(&mut self) -> Result<AttemptId, Malformed> {
        let text = self.text("attempt")?;
        text.parse().map_err(|fault| self.fault(fault))
    }
}
