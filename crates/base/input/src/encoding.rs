//! Text as editors and shells save it: UTF-8 with or without a byte-order mark, or UTF-16 with one, as
//! Windows has it. Owns the decoding. In a stream, what does not begin with a mark passes through as it is; a small file
//! has to be text.

use std::fs::File;
use std::io::{self, BufRead, Read};
use std::path::Path;

/// Bytes of a file that holds one small text; more is certainly something else.
pub const TEXT_BYTES_MAX: u64 = 1 << 20;

/// What follows a byte-order mark.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Form {
    /// UTF-8, or whatever else has no mark.
    Bytes,
    Utf16Little,
    Utf16Big,
}

const MARKS: [(&[u8], Form); 3] = [
    (b"\xEF\xBB\xBF", Form::Bytes),
    (b"\xFF\xFE", Form::Utf16Little),
    (b"\xFE\xFF", Form::Utf16Big),
];

/// The name of the encoding that bytes are in which are not UTF-8, as far as it can be told.
#[must_use]
pub fn name(bytes: &[u8]) -> &'static str {
    let has_mark = |form| MARKS.iter().any(|(mark, of)| *of == form && bytes.starts_with(mark));
    if has_mark(Form::Utf16Little) || has_mark(Form::Utf16Big) || is_bare_utf16(bytes) {
        "UTF-16"
    } else {
        "an older encoding, such as Windows-1252"
    }
}

/// Whether this begins like UTF-16 without a mark: every other byte of plain letters is zero.
fn is_bare_utf16(start: &[u8]) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_graphic() || byte.is_ascii_whitespace();
    match start {
        [a, 0, b, 0, ..] | [0, a, 0, b, ..] => is_plain(*a) && is_plain(*b),
        _ => false,
    }
}

/// Reads a small file of text. Line ends stay as they are.
///
/// # Errors
/// It cannot be read, has more than [`TEXT_BYTES_MAX`], or is no text. The message does not name the file.
pub fn read(path: &Path) -> io::Result<String> {
    decode(&read_bytes(path, TEXT_BYTES_MAX)?)
}

/// Reads a file that need not be text.
///
/// # Errors
/// It cannot be read, or has more than `bytes_max`. The message does not name the file.
pub fn read_bytes(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(bytes_max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        let why = format!("it has more than {bytes_max} bytes; is it the right file?");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    Ok(bytes)
}

/// The text in the bytes of a whole file: UTF-8 or UTF-16, each with or without a byte-order mark.
///
/// # Errors
/// They are in another encoding; the message names the line.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    if bytes.starts_with(b"\xFF\xFE\0\0") || bytes.starts_with(b"\0\0\xFE\xFF") {
        return Err(invalid("it is UTF-32"));
    }
    let missing_mark: &[u8] = match bytes {
        [0, ..] if is_bare_utf16(bytes) => b"\xFE\xFF",
        _ if is_bare_utf16(bytes) => b"\xFF\xFE",
        _ => b"",
    };
    let mut text = Vec::new();
    Decoded::new(missing_mark.chain(bytes)).read_to_end(&mut text)?;
    String::from_utf8(text).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = valid.split(|byte| *byte == b'\n').count();
        invalid(&format!("line {line} is not UTF-8, but binary or in {}", name(bytes)))
    })
}

/// A reader without the byte-order mark of `inner`, and in UTF-8 where that mark says UTF-16.
pub struct Decoded<R> {
    inner: R,
    /// Nothing until the first bytes were seen.
    form: Option<Form>,
    /// What comes before the next bytes of `inner`: decoded text, or the start of a mark that was none.
    text: Vec<u8>,
    /// How much of `text` was taken.
    taken: usize,
    /// First byte of a unit whose second has not arrived.
    half: Option<u8>,
    /// Units that are not decoded yet.
    units: Vec<u16>,
}

impl<R: BufRead> Decoded<R> {
    /// The text of `inner`, from where it stands.
    pub fn new(inner: R) -> Decoded<R> {
        Decoded { inner, form: None, text: Vec::new(), taken: 0, half: None, units: Vec::new() }
    }

    fn recognise(&mut self) -> io::Result<Form> {
        if is_bare_utf16(self.inner.fill_buf()?) {
            return Err(invalid("it is UTF-16 without a byte-order mark"));
        }
        while let Some(byte) = self.inner.fill_buf()?.first().copied() {
            self.text.push(byte);
            if let Some((_, form)) = MARKS.iter().find(|(mark, _)| *mark == self.text) {
                self.inner.consume(1);
                self.text.clear();
                return Ok(*form);
            }
            if !MARKS.iter().any(|(mark, _)| mark.starts_with(&self.text)) {
                self.text.pop();
                break;
            }
            self.inner.consume(1);
        }
        Ok(Form::Bytes)
    }

    /// Decodes what `inner` has ready, at least one character unless it ended.
    fn decode(&mut self, form: Form) -> io::Result<()> {
        self.text.clear();
        self.taken = 0;
        while self.text.is_empty() {
            let bytes = self.inner.fill_buf()?;
            let count = bytes.len();
            if count == 0 {
                let is_whole = self.half.is_none() && self.units.is_empty();
                return is_whole
                    .then_some(())
                    .ok_or_else(|| invalid("its UTF-16 ends in a character"));
            }
            for byte in bytes {
                match self.half.take() {
                    None => self.half = Some(*byte),
                    Some(first) if form == Form::Utf16Little => {
                        self.units.push(u16::from_le_bytes([first, *byte]));
                    }
                    Some(first) => self.units.push(u16::from_be_bytes([first, *byte])),
                }
            }
            self.inner.consume(count);
            // The first half of a pair waits for the second.
            let pair = self.units.pop_if(|unit| (0xD800..0xDC00).contains(unit));
            for character in char::decode_utf16(self.units.drain(..)) {
                let character =
                    character.map_err(|_| invalid("its UTF-16 has half a character"))?;
                self.text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            }
            self.units.extend(pair);
        }
        Ok(())
    }
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{why}; save it as UTF-8"))
}

impl<R: BufRead> BufRead for Decoded<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        let form = match self.form {
            Some(form) => form,
            None => {
                let form = self.recognise()?;
                self.form = Some(form);
                form
            }
        };
        if self.taken == self.text.len() {
            if form == Form::Bytes {
                return self.inner.fill_buf();
            }
            self.decode(form)?;
        }
        Ok(&self.text[self.taken..])
    }

    fn consume(&mut self, count: usize) {
        if self.taken < self.text.len() {
            self.taken += count;
        } else {
            self.inner.consume(count);
        }
    }
}

impl<R: BufRead> Read for Decoded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.fill_buf()?.read(buffer)?;
        self.consume(read);
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use std::io::BufReader;

    use super::*;

    const TEXT: &str = "ä1\r\n\u{1F680}\n";

    fn utf16(mark: bool, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        let text = TEXT.encode_utf16();
        mark.then_some(0xFEFF).into_iter().chain(text).flat_map(to_bytes).collect()
    }

    /// However the bytes arrive.
    fn decoded(bytes: &[u8]) -> Result<Vec<u8>, String> {
        let results: Vec<_> = (1..=bytes.len().max(1))
            .map(|capacity| {
                let mut text = Vec::new();
                let source = BufReader::with_capacity(capacity, bytes);
                let read = Decoded::new(source).read_to_end(&mut text);
                read.map(|_| text).map_err(|error| error.to_string())
            })
            .collect();
        // A buffer of less than four bytes does not show what has no mark.
        assert!(results[3.min(results.len() - 1)..].windows(2).all(|pair| pair[0] == pair[1]));
        results.into_iter().next_back().unwrap()
    }

    #[test]
    fn marks_are_taken_off_and_utf_16_is_decoded() {
        let marked = [b"\xEF\xBB\xBF", TEXT.as_bytes()].concat();
        for bytes in [
            TEXT.as_bytes().to_vec(),
            marked,
            utf16(true, u16::to_le_bytes),
            utf16(true, u16::to_be_bytes),
        ] {
            assert_eq!(decoded(&bytes).unwrap(), TEXT.as_bytes());
        }
        assert_eq!(decoded(b"").unwrap(), b"");
    }

    #[test]
    fn other_bytes_pass_as_they_are() {
        for bytes in [&b"\xEF\xBB"[..], b"\xFFx", b"\xFE", b"\xE4 in Latin-1\n", b"\0\0\0\x01a"] {
            assert_eq!(decoded(bytes).unwrap(), bytes);
        }
    }

    #[test]
    fn broken_utf_16_is_an_error() {
        let whole = utf16(true, u16::to_le_bytes);
        assert!(decoded(&whole[..whole.len() - 1]).unwrap_err().contains("UTF-8"));
        // Half of the rocket.
        assert!(decoded(&whole[..whole.len() - 4]).unwrap_err().contains("ends in a character"));
        assert!(decoded(b"a\0b\0c\0").unwrap_err().contains("without a byte-order mark"));
    }

    #[test]
    fn a_whole_file_is_text_or_refused_by_its_cause() {
        assert_eq!(decode(b"a\0=\0\xE4\0").unwrap(), "a=ä");
        assert_eq!(decode(b"\0a\0=\0\xE4").unwrap(), "a=ä");
        assert_eq!(decode(&utf16(true, u16::to_le_bytes)).unwrap(), TEXT);
        for (bytes, cause) in [(&b"a\nb\xE4"[..], "line 2"), (b"\xFF\xFE\0\0a\0\0\0", "UTF-32")] {
            let error = decode(bytes).unwrap_err().to_string();
            assert!(error.contains(cause) && error.contains("save it as UTF-8"), "{error}");
        }
        let endless = read(Path::new("/dev/zero")).unwrap_err();
        assert_eq!(endless.kind(), io::ErrorKind::FileTooLarge);
    }

    #[test]
    fn encodings_are_named() {
        assert_eq!(name(&utf16(true, u16::to_be_bytes)), "UTF-16");
        assert_eq!(name(b"d\0a\0t\0a\0"), "UTF-16");
        assert_eq!(name(b"# gr\xFC\xDFe\n"), "an older encoding, such as Windows-1252");
    }
}
