//! Requests: what the body of a frame asks for. Pure. Owns the grammar and its limits; what a
//! command does is `map`'s.
//!
//! The commands of the first version of the protocol are read as they always were: the body is
//! text, its end is trimmed, and it comes apart at single spaces into at most three parts. All
//! others have one header line of words and, behind its newline, bytes that nobody looks into.

mod arguments;

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use thetis_stream::Session;
use thetis_types::{AttemptId, Durability, Offset};

use self::arguments::Arguments;

/// Bytes of a request without its records.
pub const HEADER_BYTES_MAX: usize = 64 << 10;

/// Bytes of the word that names a topic. No topic has a longer name.
const TOPIC_BYTES_MAX: usize = 1 << 10;

/// Records in one APPEND.
pub const APPEND_RECORDS_MAX: usize = 4_096;

/// Records in one answer to READ and FOLLOW.
pub const READ_RECORDS_MAX: usize = 10_000;

/// Records in one answer when the request does not say.
pub const READ_RECORDS_DEFAULT: usize = 1_000;

/// Bytes of records in one answer to READ and FOLLOW; a larger record comes alone.
pub const READ_BYTES_MAX: usize = 8 << 20;

/// Bytes in one answer when the request does not say.
pub const READ_BYTES_DEFAULT: usize = 1 << 20;

/// How long a READ may wait for records.
pub const READ_WAIT_MAX: Duration = Duration::from_secs(30);

/// The longest lease of a session.
pub const LEASE_MAX: Duration = Duration::from_secs(3_600);

/// One row of the table of commands, for help and completion.
#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// The command's word.
    pub word: &'static str,
    /// Its arguments.
    pub arguments: &'static str,
    /// What it does.
    pub about: &'static str,
}

const fn spec(word: &'static str, arguments: &'static str, about: &'static str) -> Spec {
    Spec { word, arguments, about }
}

/// All commands, those of the first version first.
pub const COMMANDS: &[Spec] = &[
    spec(
        "REGISTER",
        "<topic> [durability=disk|os|memory] [segment=<records>]",
        "make a topic unless it exists",
    ),
    spec("PUT", "<topic> <text>", "append one record of text, its end trimmed"),
    spec("GET", "<topic>", "take the next record from the topic's shared queue"),
    spec("STATE", "<topic>", "the topic's state, as JSON"),
    spec("METRICS", "", "the node's state, as JSON"),
    spec("FETCH", "<topic> <segment> <offset>", "one record by offset; the segment is always 1"),
    spec("HELLO", "", "allow requests of up to 8 MiB on this connection"),
    spec("AUTH", "<token>|<user> <password>", "prove to be allowed here"),
    spec(
        "APPEND",
        "<topic> [expect=<offset>] [session=<session>] [attempt=<attempt>] <length>...\\n<bytes>",
        "append records that become readable together or not at all",
    ),
    spec(
        "READ",
        "<topic> <place>|@<cursor> [records=<n>] [bytes=<n>] [wait=<ms>]",
        "read records from an offset on",
    ),
    spec(
        "FOLLOW",
        "<topic> <place>|@<cursor> [records=<n>] [bytes=<n>]",
        "have records pushed until the next request",
    ),
    spec("STOP", "", "end a FOLLOW"),
    spec("CURSOR", "<topic> <name> [<place>]", "make a cursor unless it exists"),
    spec("CURSORS", "<topic>", "list cursors and their positions"),
    spec("ACK", "<topic> <name> <offset> [relaxed]", "move a cursor forward"),
    spec("SEEK", "<topic> <name> <place>", "move a cursor anywhere"),
    spec("FORGET", "<topic> <name>", "delete a cursor"),
    spec("ACQUIRE", "<topic> <lease-ms>", "take the exclusive right to append"),
    spec("RENEW", "<topic> <session> <lease-ms>", "keep a session"),
    spec("RELEASE", "<topic> <session>", "let go of a session"),
    spec("ATTEMPT", "<topic>", "name an attempt to append, to be asked about later"),
    spec("RESOLVE", "<topic> <attempt>", "what became of an attempt"),
    spec("TOPICS", "", "list topics"),
    spec("TRIM", "<topic> <offset>", "give up all records below an offset"),
    spec("DROP", "<topic>", "delete a topic with all its records"),
    spec("LIMITS", "", "list limits with their units"),
    spec("PEER", "", "have this connection answered for topics of this node only"),
];

/// Words whose requests are read in the manner of the first version.
const FIRST: [&str; 5] = ["REGISTER", "PUT", "GET", "STATE", "METRICS"];

/// Where reading begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum From {
    /// At the first record there is.
    Start,
    /// Behind the last one.
    End,
    /// Here.
    At(Offset),
    /// Where this cursor stands.
    Cursor(String),
}

/// What READ and FOLLOW ask for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    /// The topic.
    pub topic: String,
    /// From where on.
    pub from: From,
    /// At most so many records; at least one.
    pub records_max: usize,
    /// At most so many bytes, but never less than one record.
    pub bytes_max: usize,
    /// How long to wait when there is none.
    pub wait: Duration,
}

/// What APPEND asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append {
    /// The topic.
    pub topic: String,
    /// Only if the topic ends here.
    pub expected: Option<Offset>,
    /// Who appends.
    pub session: Option<Session>,
    /// Names the attempt.
    pub attempt: AttemptId,
    /// The records.
    pub values: Vec<Bytes>,
}

impl Append {
    /// What a PUT of `value` appends.
    pub(crate) fn put(topic: String, value: Bytes) -> Append {
        let (expected, session, attempt) = (None, None, AttemptId::NONE);
        Append { topic, expected, session, attempt, values: vec![value] }
    }
}

/// A request, as [`COMMANDS`] describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the table of commands describes them")]
pub enum Command {
    Register { topic: String, durability: Option<Durability>, segment_records: Option<u64> },
    Put { topic: String, value: Bytes },
    Get { topic: String },
    State { topic: String },
    Metrics,
    Fetch { topic: String, offset: Offset },
    Hello,
    Auth(Secret),
    Append(Append),
    Read(Read),
    Follow(Read),
    Stop,
    Cursor { topic: String, name: String, at: From },
    Cursors { topic: String },
    Ack { topic: String, name: String, offset: Offset, is_relaxed: bool },
    Seek { topic: String, name: String, to: From },
    Forget { topic: String, name: String },
    Acquire { topic: String, lease: Duration },
    Renew { topic: String, session: Session, lease: Duration },
    Release { topic: String, session: Session },
    Attempt { topic: String },
    Resolve { topic: String, attempt: AttemptId },
    Topics,
    Trim { topic: String, before: Offset },
    Drop { topic: String },
    Limits,
    Peer,
}

/// What AUTH says: a token, or a user's password.
#[derive(Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the type describes them")]
pub struct Secret {
    pub user: Option<String>,
    pub secret: String,
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

impl Command {
    /// The topic whose node has to do it; none if any node can.
    pub(crate) fn topic(&self) -> Option<&str> {
        match self {
            Command::Append(append) => Some(&append.topic),
            Command::Read(read) | Command::Follow(read) => Some(&read.topic),
            Command::Put { topic, .. }
            | Command::Get { topic }
            | Command::State { topic }
            | Command::Fetch { topic, .. }
            | Command::Cursor { topic, .. }
            | Command::Cursors { topic }
            | Command::Ack { topic, .. }
            | Command::Seek { topic, .. }
            | Command::Forget { topic, .. }
            | Command::Acquire { topic, .. }
            | Command::Renew { topic, .. }
            | Command::Release { topic, .. }
            | Command::Attempt { topic }
            | Command::Resolve { topic, .. }
            | Command::Trim { topic, .. } => Some(topic),
            Command::Register { .. }
            | Command::Drop { .. }
            | Command::Metrics
            | Command::Hello
            | Command::Auth(_)
            | Command::Stop
            | Command::Topics
            | Command::Limits
            | Command::Peer => None,
        }
    }

    /// Whether the node of a topic's first segment does it: positions are kept there.
    pub(crate) fn is_for_first_segment(&self) -> bool {
        matches!(
            self,
            Command::Get { .. }
                | Command::State { .. }
                | Command::Cursor { .. }
                | Command::Cursors { .. }
                | Command::Ack { .. }
                | Command::Seek { .. }
                | Command::Forget { .. }
        )
    }

    /// Whether it can be sent again though it may have been done. A record that GET took goes back to its queue.
    pub(crate) fn is_repeatable(&self) -> bool {
        matches!(
            self,
            Command::Get { .. }
                | Command::State { .. }
                | Command::Fetch { .. }
                | Command::Cursors { .. }
                | Command::Read(_)
                | Command::Follow(_)
                | Command::Attempt { .. }
                | Command::Resolve { .. }
        )
    }
}

/// A body that is no request. The text is what follows `ERR `.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Malformed {
    /// No such command.
    #[error("unknown command")]
    Unknown,
    /// Text was expected.
    #[error("invalid utf-8")]
    NotText,
    /// A part of the request is too long.
    #[error("invalid request: {what} exceeds the limit of {bytes_max} bytes")]
    TooLong {
        /// The part.
        what: &'static str,
        /// Its limit.
        bytes_max: usize,
    },
    /// A command of the first version lacks an argument.
    #[error("{word} requires a {what}")]
    Requires {
        /// The command.
        word: &'static str,
        /// The argument.
        what: &'static str,
    },
    /// A command's arguments are not as they should be.
    #[error("invalid {word}: {fault}")]
    Arguments {
        /// The command.
        word: &'static str,
        /// What is wrong.
        fault: String,
    },
}

/// Reads the body of a frame.
///
/// # Errors
/// It is no request; nothing was done.
pub fn parse(body: &Bytes) -> Result<Command, Malformed> {
    let is_end = |byte: &u8| *byte == b' ' || *byte == b'\n';
    let head = &body[..body.len().min(HEADER_BYTES_MAX)];
    let word = head.split(is_end).next().unwrap_or_default();
    let has_records = match word {
        b"PUT" => head.splitn(3, |byte| *byte == b' ').count() == 3,
        _ => word == b"APPEND" && head.contains(&b'\n'),
    };
    if body.len() > HEADER_BYTES_MAX && !has_records {
        return Err(Malformed::TooLong { what: "its header", bytes_max: HEADER_BYTES_MAX });
    }
    let known = COMMANDS.iter().map(|spec| spec.word).find(|known| known.as_bytes() == word);
    let command = match known {
        Some("AUTH") => auth(body),
        Some(word) if !FIRST.contains(&word) => Arguments::of(word, body)?.command(),
        _ => parse_first(body),
    }?;
    match command.topic().is_some_and(|topic| topic.len() > TOPIC_BYTES_MAX) {
        true => Err(Malformed::TooLong { what: "its topic", bytes_max: TOPIC_BYTES_MAX }),
        false => Ok(command),
    }
}

/// Reads AUTH, whose password is the rest of the line. What is wrong with it is not repeated in an error.
fn auth(body: &Bytes) -> Result<Command, Malformed> {
    let text = std::str::from_utf8(body).map_err(|_| Malformed::NotText)?;
    let said = text["AUTH".len()..].trim();
    let fault = |fault: &str| Malformed::Arguments { word: "AUTH", fault: fault.to_owned() };
    match said.split_once(' ') {
        _ if said.is_empty() => Err(fault("a token is missing")),
        _ if said.contains(char::is_control) => Err(fault("it is more than a line of text")),
        None => Ok(Command::Auth(Secret { user: None, secret: said.to_owned() })),
        Some((user, password)) => {
            let (user, secret) = (Some(user.to_owned()), password.to_owned());
            Ok(Command::Auth(Secret { user, secret }))
        }
    }
}

/// Reads a request of the first version.
fn parse_first(body: &Bytes) -> Result<Command, Malformed> {
    let text = std::str::from_utf8(body).map_err(|_| Malformed::NotText)?.trim_end();
    let mut parts = text.splitn(3, ' ');
    let word = parts.next().unwrap_or_default();
    let word = FIRST.into_iter().find(|first| *first == word).ok_or(Malformed::Unknown)?;
    if word == "METRICS" {
        return Ok(Command::Metrics);
    }
    let topic = parts.next().filter(|topic| !topic.is_empty());
    let topic = topic.ok_or(Malformed::Requires { word, what: "topic" })?.to_owned();
    let rest = parts.next();
    match word {
        "REGISTER" => {
            // Words that mean nothing were always passed over.
            let words = rest.unwrap_or_default().split(' ');
            let option =
                |name| words.clone().filter_map(|word| word.strip_prefix(name)).next_back();
            let fault = |fault| Malformed::Arguments { word: "REGISTER", fault };
            let durability = option("durability=").map(str::parse).transpose().map_err(fault)?;
            let records = |text: &str| {
                let records = text.parse().ok().filter(|records| i64::try_from(*records).is_ok());
                records.ok_or_else(|| fault(format!("segment={text} is not a number of records")))
            };
            let segment_records = option("segment=").map(records).transpose()?;
            Ok(Command::Register { topic, durability, segment_records })
        }
        "PUT" => {
            let value = rest.ok_or(Malformed::Requires { word, what: "payload" })?;
            Ok(Command::Put { topic, value: body.slice_ref(value.as_bytes()) })
        }
        "GET" => Ok(Command::Get { topic }),
        _ => Ok(Command::State { topic }),
    }
}

/// A session as the protocol spells it.
#[must_use]
pub fn show_session(session: Session) -> String {
    format!("{}-{:016x}", session.epoch, session.token)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn first(text: &'static [u8]) -> Result<Command, Malformed> {
        parse(&Bytes::from_static(text))
    }

    #[test]
    fn requests_of_the_first_version_are_read_as_ever() {
        let put = |topic: &str, value: &'static [u8]| {
            Ok(Command::Put { topic: topic.into(), value: Bytes::from_static(value) })
        };
        assert_eq!(first(b"PUT t a b  c \n"), put("t", b"a b  c"));
        assert_eq!(first(b"PUT t  a"), put("t", b" a"));
        assert_eq!(first(b"GET t more words"), Ok(Command::Get { topic: "t".into() }));
        assert_eq!(first(b"PUT\nt a"), Err(Malformed::Unknown));
        assert_eq!(first(b"METRICS please"), Ok(Command::Metrics));
    }

    #[test]
    fn every_command_of_the_table_is_known_and_documented() {
        let document = include_str!("../../../../docs/protocols/text.md");
        for spec in COMMANDS {
            let row = format!("| `{} {}", spec.word, spec.arguments.replace('|', "\\|"));
            let row = format!("{}`", row.trim_end());
            assert!(document.contains(&row), "docs/protocols/text.md has no {row}");
            let parsed = parse(&Bytes::from(spec.word));
            assert_ne!(parsed, Err(Malformed::Unknown), "{}", spec.word);
        }
    }

    proptest! {
        #[test]
        fn random_bytes_behind_any_word_are_read_without_panic(
            index in 0..COMMANDS.len(),
            rest in prop::collection::vec(prop::sample::select(b" \nt0123=@-ea\xff".to_vec()), 0..40),
        ) {
            let mut body = COMMANDS[index].word.as_bytes().to_vec();
            body.extend(rest);
            let body = Bytes::from(body);
            if let Ok(Command::Append(append)) = parse(&body) {
                let bytes: usize = append.values.iter().map(Bytes::len).sum();
                prop_assert!(bytes < body.len());
            }
        }

        #[test]
        fn records_of_an_append_are_cut_by_their_lengths(
            values in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..50), 1..20),
        ) {
            let mut body = b"APPEND t expect=7".to_vec();
            values.iter().for_each(|value| body.extend(format!(" {}", value.len()).bytes()));
            body.push(b'\n');
            body.extend(values.concat());
            let append = Append {
                topic: "t".into(),
                expected: Some(Offset(7)),
                session: None,
                attempt: AttemptId::NONE,
                values: values.into_iter().map(Bytes::from).collect(),
            };
            prop_assert_eq!(parse(&body.into()), Ok(Command::Append(append)));
        }
    }
}
