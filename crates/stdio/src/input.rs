//! Bytes to records: lines, keyed lines, length-prefixed, or all in one. Owns the limit on one
//! record and the messages that name the place in the input.

use std::io::{BufRead, ErrorKind, Read};

use bytes::Bytes;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// Bytes of one record; no server takes larger ones in one frame.
const RECORD_BYTES_MAX: usize = 64 << 20;

/// Input that cannot be split into records.
#[derive(Debug)]
pub struct InputError {
    /// What is wrong, and in which line or record.
    pub message: String,
    /// What to do about it.
    pub hint: Option<&'static str>,
}

/// How the input falls into records.
pub enum InputSplit {
    /// Each line is a value; the line's end is not part of it.
    Lines,
    /// Each line is a key, this separator and a value.
    KeyedLines(Bytes),
    /// Each record is its length, four bytes, big-endian, and its bytes.
    LengthPrefixed,
    /// Everything is one value.
    Whole,
}

/// What ends a line.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LineEnd {
    /// As in text of any system.
    LfOrCrLf,
    /// A CR before it belongs to the record.
    Lf,
}

/// One record of the input.
#[derive(Debug, PartialEq, Eq)]
pub struct InputItem {
    /// Only of keyed lines.
    pub key: Option<Bytes>,
    /// Without the line's end or the length.
    pub value: Bytes,
}

/// The records of an input, in order.
pub struct RecordInput {
    source: TrackedReader,
    split: InputSplit,
    line_end: LineEnd,
    /// Records, or lines, read so far, for messages.
    count: u64,
    ended: bool,
    /// Whether the system has more bytes at once.
    has_more: fn() -> bool,
}

/// A reader that knows whether what it has read from the system is used up.
struct TrackedReader {
    inner: Box<dyn BufRead>,
    buffered: usize,
}

impl RecordInput {
    /// The records of `source`.
    pub fn new(source: Box<dyn BufRead>, split: InputSplit, line_end: LineEnd) -> RecordInput {
        let source = TrackedReader { inner: source, buffered: 0 };
        RecordInput { source, split, line_end, count: 0, ended: false, has_more: || true }
    }

    /// For a source that reads stdin, whose writer may pause inside a record.
    #[must_use]
    pub fn of_stdin(self) -> RecordInput {
        RecordInput { has_more: stdin_has_more, ..self }
    }

    /// The number of the last record or line, from one.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Whether reading on means asking the system for more, which may wait.
    pub fn would_wait(&mut self) -> bool {
        if self.source.buffered == 0 {
            return true;
        }
        let Ok(rest) = self.source.fill_buf() else { return true };
        let has_record = match self.split {
            InputSplit::Lines => rest.contains(&b'\n'),
            // Blank lines are skipped.
            InputSplit::KeyedLines(_) => rest.trim_ascii_start().contains(&b'\n'),
            InputSplit::LengthPrefixed => rest
                .split_first_chunk()
                .is_some_and(|(length, rest)| u32::from_be_bytes(*length) as usize <= rest.len()),
            InputSplit::Whole => true,
        };
        !has_record && !(self.has_more)()
    }

    /// The next record; `None` at the end.
    pub fn read(&mut self) -> Result<Option<InputItem>, InputError> {
        if self.ended {
            return Ok(None);
        }
        let item = match &self.split {
            InputSplit::Lines => self.line()?.map(|value| InputItem { key: None, value }),
            InputSplit::KeyedLines(separator) => {
                let separator = separator.clone();
                let mut line = self.line()?;
                // Many a file ends with an empty line, and there is nothing in one to lose.
                let is_blank = |line: &Bytes| {
                    line.trim_ascii().is_empty() && !line.iter().any(|it| separator.contains(it))
                };
                while line.as_ref().is_some_and(is_blank) {
                    self.count += 1;
                    line = self.line()?;
                }
                line.map(|line| self.keyed(&separator, &line)).transpose()?
            }
            InputSplit::LengthPrefixed => {
                self.prefixed()?.map(|value| InputItem { key: None, value })
            }
            InputSplit::Whole => {
                self.ended = true;
                let value = self.up_to(|source, value| source.read_to_end(value))?;
                Some(InputItem { key: None, value: Bytes::from(value) })
            }
        };
        self.count += 1;
        Ok(item)
    }

    fn line(&mut self) -> Result<Option<Bytes>, InputError> {
        let mut line = self.up_to(|source, line| source.read_until(b'\n', line))?;
        if line.is_empty() {
            return Ok(None);
        }
        let is_text = self.line_end == LineEnd::LfOrCrLf;
        if line.pop_if(|last| *last == b'\n').is_some() {
            line.pop_if(|last| is_text && *last == b'\r');
        } else if is_text && self.count == 0 && line.trim_ascii_end().contains(&b'\r') {
            return Err(InputError {
                message: "the lines of the input end with CR alone".to_owned(),
                hint: Some(
                    "convert them with `tr '\\r' '\\n'`, or write all as one record with --whole",
                ),
            });
        }
        Ok(Some(Bytes::from(line)))
    }

    fn keyed(&self, separator: &[u8], line: &Bytes) -> Result<InputItem, InputError> {
        let at = line.windows(separator.len()).position(|window| window == separator);
        let Some(at) = at else {
            let shown = String::from_utf8_lossy(separator);
            let message = format!("line {} has no separator {shown:?}", self.count + 1);
            let hint = "write KEY, the separator and VALUE on each line, or leave the flag out";
            return Err(InputError { message, hint: Some(hint) });
        };
        let value = line.slice(at + separator.len()..);
        Ok(InputItem { key: Some(line.slice(..at)), value })
    }

    fn prefixed(&mut self) -> Result<Option<Bytes>, InputError> {
        let mut length = [0; 4];
        let first = self.source.read(&mut length).map_err(|error| self.unreadable(&error))?;
        if first == 0 {
            return Ok(None);
        }
        self.source.read_exact(&mut length[first..]).map_err(|error| self.unreadable(&error))?;
        let length = u32::from_be_bytes(length);
        let bytes = usize::try_from(length).unwrap_or(usize::MAX);
        if bytes > RECORD_BYTES_MAX {
            return Err(self.too_large(&format!("{bytes} bytes, more")));
        }
        let mut value = Vec::new();
        let read = (&mut self.source).take(u64::from(length)).read_to_end(&mut value);
        match read {
            Ok(read) if read == bytes => Ok(Some(Bytes::from(value))),
            Ok(_) => Err(self.unreadable(&ErrorKind::UnexpectedEof.into())),
            Err(error) => Err(self.unreadable(&error)),
        }
    }

    /// Reads with `read`, and no more than one record may hold.
    fn up_to(
        &mut self,
        read: impl FnOnce(
            &mut std::io::Take<&mut TrackedReader>,
            &mut Vec<u8>,
        ) -> std::io::Result<usize>,
    ) -> Result<Vec<u8>, InputError> {
        let mut bytes = Vec::new();
        let limit = u64::try_from(RECORD_BYTES_MAX + 1).unwrap_or(u64::MAX);
        let outcome = read(&mut (&mut self.source).take(limit), &mut bytes);
        outcome.map_err(|error| self.unreadable(&error))?;
        if bytes.len() > RECORD_BYTES_MAX {
            return Err(self.too_large("more bytes"));
        }
        Ok(bytes)
    }

    fn too_large(&self, found: &str) -> InputError {
        let number = self.count + 1;
        let message = format!("record {number} has {found} than the {RECORD_BYTES_MAX} allowed");
        InputError { message, hint: Some("split the input into smaller records") }
    }

    fn unreadable(&self, error: &std::io::Error) -> InputError {
        let number = self.count + 1;
        let message = if error.kind() == ErrorKind::UnexpectedEof {
            format!("the input ends inside record {number}")
        } else {
            format!("could not read record {number}: {error}")
        };
        let is_not_text = error.kind() == ErrorKind::InvalidData;
        InputError {
            message,
            hint: is_not_text.then_some("or keep its bytes as they are with --raw"),
        }
    }
}

fn stdin_has_more() -> bool {
    let stdin = std::io::stdin();
    let mut polled = [PollFd::new(&stdin, PollFlags::IN)];
    poll(&mut polled, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
}

impl Read for TrackedReader {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let taken = self.fill_buf()?.read(buffer)?;
        self.consume(taken);
        Ok(taken)
    }
}

impl BufRead for TrackedReader {
    fn fill_buf(&mut self) -> std::io::Result<&[u8]> {
        let bytes = self.inner.fill_buf()?;
        self.buffered = bytes.len();
        Ok(bytes)
    }

    fn consume(&mut self, count: usize) {
        self.buffered = self.buffered.saturating_sub(count);
        self.inner.consume(count);
    }
}

/// Reads a separator from the command line; `\t` is a tab.
pub fn separator(text: &str) -> Result<Bytes, String> {
    if text.is_empty() {
        return Err("the separator is empty; name at least one character, such as \\t".to_owned());
    }
    Ok(Bytes::from(text.replace("\\t", "\t")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn items(source: &'static [u8], split: InputSplit) -> Vec<(Option<Bytes>, Bytes)> {
        let mut input = RecordInput::new(Box::new(source), split, LineEnd::LfOrCrLf);
        let mut items = Vec::new();
        while let Some(item) = input.read().unwrap() {
            items.push((item.key, item.value));
        }
        items
    }

    #[test]
    fn lines_lose_their_ends_and_keep_everything_else() {
        let found = items(b"a\r\n\n\xff\x00\nlast", InputSplit::Lines);
        let values: Vec<&[u8]> = found.iter().map(|(_, value)| value.as_ref()).collect();
        assert_eq!(values, [&b"a"[..], b"", b"\xff\x00", b"last"]);
    }

    #[test]
    fn a_cr_stays_if_asked_for_and_ends_no_line_alone() {
        let first = |bytes: &'static [u8], line_end| {
            RecordInput::new(Box::new(bytes), InputSplit::Lines, line_end).read()
        };
        assert_eq!(first(b"a\r\nb\r\n", LineEnd::Lf).unwrap().unwrap().value, "a\r");
        assert!(first(b"a\rb\r", LineEnd::LfOrCrLf).unwrap_err().message.contains("CR alone"));
    }

    #[test]
    fn keyed_lines_split_at_the_first_separator_and_need_one() {
        let tab = separator("\\t").unwrap();
        let found = items(b"k\tv\tw\n\n\t\n\r\n  \n", InputSplit::KeyedLines(tab.clone()));
        assert_eq!(found.len(), 2);
        assert_eq!(found[0], (Some(Bytes::from("k")), Bytes::from("v\tw")));
        assert_eq!(found[1], (Some(Bytes::new()), Bytes::new()));
        let mut input = RecordInput::new(
            Box::new(&b"k\tv\nnone\n"[..]),
            InputSplit::KeyedLines(tab),
            LineEnd::Lf,
        );
        input.read().unwrap();
        let failure = format!("{:?}", input.read().unwrap_err());
        assert!(failure.contains("line 2 has no separator"), "{failure}");
    }

    #[test]
    fn length_prefixed_records_hold_any_bytes_and_end_where_they_say() {
        let found = items(b"\0\0\0\x03a\nb\0\0\0\0", InputSplit::LengthPrefixed);
        let values: Vec<&[u8]> = found.iter().map(|(_, value)| value.as_ref()).collect();
        assert_eq!(values, [&b"a\nb"[..], b""]);
        for cut in [&b"\0\0"[..], b"\0\0\0\x03a", b"\xff\xff\xff\xffa"] {
            assert!(
                RecordInput::new(Box::new(cut), InputSplit::LengthPrefixed, LineEnd::Lf)
                    .read()
                    .is_err(),
                "{cut:?}"
            );
        }
    }

    #[test]
    fn a_record_that_is_too_large_is_refused_in_plain_words() {
        let refusal = |source: Box<dyn BufRead>, split| {
            RecordInput::new(source, split, LineEnd::Lf).read().unwrap_err()
        };
        let large = Box::new(std::io::Cursor::new(vec![0; RECORD_BYTES_MAX + 1]));
        let whole = refusal(large, InputSplit::Whole).message;
        assert_eq!(whole, "record 1 has more bytes than the 67108864 allowed");
        let prefixed = refusal(Box::new(&b"\x04\0\0\x01"[..]), InputSplit::LengthPrefixed).message;
        assert_eq!(prefixed, "record 1 has 67108865 bytes, more than the 67108864 allowed");
    }

    #[test]
    fn the_whole_input_is_one_record() {
        assert_eq!(items(b"a\nb\n", InputSplit::Whole), [(None, Bytes::from("a\nb\n"))]);
    }

    #[test]
    fn the_end_of_what_was_read_is_seen() {
        let source = std::io::BufReader::with_capacity(4, &b"a\nb\nc\n"[..]);
        let mut input = RecordInput::new(Box::new(source), InputSplit::Lines, LineEnd::Lf);
        let mut waits = Vec::new();
        while input.read().unwrap().is_some() {
            waits.push(input.would_wait());
        }
        assert_eq!(waits, [false, true, true]);
    }

    #[test]
    fn a_pause_inside_a_record_is_seen() {
        let keyed = || InputSplit::KeyedLines(Bytes::from("="));
        let waits = |bytes: &'static [u8], split, has_more| {
            let input = RecordInput::new(Box::new(bytes), split, LineEnd::Lf);
            let mut input = RecordInput { has_more, ..input };
            input.read().unwrap();
            input.would_wait()
        };
        assert!(waits(b"a\nb", InputSplit::Lines, || false));
        assert!(!waits(b"a\nb", InputSplit::Lines, || true));
        assert!(!waits(b"a\nb\n", InputSplit::Lines, || false));
        assert!(waits(b"k=a\n\n", keyed(), || false));
        assert!(waits(b"\0\0\0\x01a\0\0\0\x02b", InputSplit::LengthPrefixed, || false));
        assert!(!waits(b"\0\0\0\x01a\0\0\0\x01b", InputSplit::LengthPrefixed, || false));
    }
}
