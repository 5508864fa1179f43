//! Makes users' text safe to show. Owns which characters a terminal or a reader of logs would obey instead of showing
//! them, and how they are written instead.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Whether a character can end a line, begin a terminal's escape sequence, or change the direction of text.
#[must_use]
pub fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
        )
}

/// `text` on one line, its control characters written as `\n`, `\t` or `\u{1b}`. Backslashes stay, so that escaping
/// twice changes nothing.
#[must_use]
pub fn line(text: &str) -> Cow<'_, str> {
    replace(text, is_control, |character, into| into.extend(character.escape_default()))
}

/// The same JSON document, with the control characters that JSON allows in strings written as `\u009b`.
#[must_use]
pub fn json(document: &str) -> Cow<'_, str> {
    // Those below the space are escaped already, or are white space between values.
    let is_raw = |character| character >= ' ' && is_control(character);
    replace(document, is_raw, |character, into| {
        let _ = write!(into, "\\u{:04x}", u32::from(character));
    })
}

/// At most `bytes_max` bytes of `text`, and then how many were left out.
#[must_use]
pub fn cut(text: &str, bytes_max: usize) -> Cow<'_, str> {
    if text.len() <= bytes_max {
        return text.into();
    }
    let end = text.floor_char_boundary(bytes_max);
    format!("{}... ({} more bytes)", &text[..end], text.len() - end).into()
}

fn replace(
    text: &str,
    is_replaced: impl Fn(char) -> bool,
    write: impl Fn(char, &mut String),
) -> Cow<'_, str> {
    if !text.contains(&is_replaced) {
        return text.into();
    }
    let mut replaced = String::with_capacity(text.len());
    for character in text.chars() {
        match is_replaced(character) {
            true => write(character, &mut replaced),
            false => replaced.push(character),
        }
    }
    replaced.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controls_are_written_out_and_other_text_stays() {
        let escaped = line("a\r\n\x1b[0m\u{9b}\u{202e}\u{2028}\x7f");
        assert_eq!(escaped, r"a\r\n\u{1b}[0m\u{9b}\u{202e}\u{2028}\u{7f}");
        assert_eq!(line(&escaped), escaped);
        assert_eq!(line("Jürgen \"東京\" שלום"), "Jürgen \"東京\" שלום");
        assert_eq!(json("{\"a\":\"\u{9b}\u{202e}ü\"}\n"), "{\"a\":\"\\u009b\\u202eü\"}\n");
    }

    #[test]
    fn long_text_is_cut_between_characters() {
        assert_eq!(cut("aü", 3), "aü");
        assert_eq!(cut("aüb", 2), "a... (3 more bytes)");
    }
}
