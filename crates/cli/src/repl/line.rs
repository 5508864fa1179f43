//! What a typed line asks for. Pure. Lines are requests as they are, but for three comforts: commands
//! may be in lower case, the records of APPEND are counted here, and sizes and durations may have units.

use thetis_text::command::COMMANDS;
use thetis_types::quantity;
use thetis_types::spelling::nearest;

/// The commands that change nothing.
const READING: [&str; 12] = [
    "STATE", "METRICS", "FETCH", "HELLO", "AUTH", "READ", "FOLLOW", "STOP", "CURSORS", "TOPICS",
    "LIMITS", "PEER",
];

/// A line as understood.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Typed {
    /// Blank, or a comment.
    Nothing,
    /// `quit`, `exit` or `q`.
    Quit,
    /// `help`.
    Help,
    /// The body of a request.
    Request(Vec<u8>),
}

/// Reads a line.
pub(super) fn read(line: &str) -> Typed {
    let line = line.trim_start();
    let (word, rest) = line.split_once(' ').unwrap_or((line.trim_end(), ""));
    match word.to_ascii_lowercase().as_str() {
        "" => return Typed::Nothing,
        _ if word.starts_with('#') => return Typed::Nothing,
        "quit" | "exit" | "q" => return Typed::Quit,
        "help" | "?" => return Typed::Help,
        _ => {}
    }
    let upper = word.to_ascii_uppercase();
    let known = COMMANDS.iter().any(|spec| spec.word == upper);
    let word = if known { upper } else { word.to_owned() };
    if word == "APPEND" {
        return Typed::Request(append(rest));
    }
    let words = rest.split(' ').enumerate().map(|(at, typed)| {
        // The first is the topic.
        in_protocol_form(&word, typed).filter(|_| at > 0).unwrap_or_else(|| typed.to_owned())
    });
    let rest = Vec::from_iter(words).join(" ");
    Typed::Request(format!("{word} {rest}").trim_end().as_bytes().to_vec())
}

/// An argument with a unit as the protocol has it. What is not understood goes to the server, which says what it takes.
fn in_protocol_form(command: &str, typed: &str) -> Option<String> {
    let ms = |text| Some(quantity::duration(text).ok()?.as_millis().to_string());
    let (name, value) = typed.split_once('=').unwrap_or(("", typed));
    let value = match (command, name) {
        ("ACQUIRE" | "RENEW", "") => return ms(value),
        ("READ", "wait") => ms(value)?,
        ("READ" | "FOLLOW", "bytes") => quantity::bytes(value).ok()?.to_string(),
        ("READ" | "FOLLOW", "records") | ("REGISTER", "segment") => {
            quantity::count::<u64>(value).ok()?.to_string()
        }
        ("REGISTER", "durability") => value.to_ascii_lowercase(),
        _ => return None,
    };
    Some(format!("{name}={value}"))
}

fn command_of(request: &[u8]) -> &str {
    let word = request.split(u8::is_ascii_whitespace).next().unwrap_or_default();
    str::from_utf8(word).unwrap_or_default()
}

/// Whether a request may change something. GET does: it takes a record from the queue.
pub(super) fn changes(request: &[u8]) -> bool {
    !READING.contains(&command_of(request))
}

/// The command that was probably meant, if the request has none.
pub(super) fn meant(request: &[u8]) -> Option<&'static str> {
    let word = command_of(request).to_ascii_uppercase();
    nearest(&word, COMMANDS.iter().map(|spec| spec.word)).filter(|meant| *meant != word)
}

/// Topic and options as typed, then the length of the text, then the text.
fn append(rest: &str) -> Vec<u8> {
    const OPTIONS: [&str; 3] = ["expect=", "session=", "attempt="];
    let (topic, mut text) = rest.split_once(' ').unwrap_or((rest, ""));
    let mut header = format!("APPEND {topic}");
    while OPTIONS.iter().any(|name| text.starts_with(name)) {
        let (option, after) = text.split_once(' ').unwrap_or((text, ""));
        header.push(' ');
        header.push_str(option);
        text = after;
    }
    format!("{header} {}\n{text}", text.len()).into_bytes()
}

/// The table of commands.
pub(super) fn help() -> String {
    let mut text = String::new();
    for spec in COMMANDS {
        let arguments = match spec.word {
            "APPEND" => "<topic> [expect=<offset>] [session=<session>] [attempt=<attempt>] <text>",
            _ => spec.arguments,
        };
        text.push_str(&format!("{} {arguments}\n    {}\n", spec.word, spec.about));
    }
    text.push_str("A <place> is an offset, start or end.\nFOLLOW prints until the topic is gone or Ctrl-C.\nhelp, quit\n");
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(line: &str) -> String {
        match read(line) {
            Typed::Request(body) => String::from_utf8(body).unwrap(),
            other => panic!("{line:?} is {other:?}"),
        }
    }

    #[test]
    fn lines_are_requests_with_three_comforts() {
        assert_eq!(request("put t  a b "), "PUT t  a b");
        assert_eq!(request("nonsense x"), "nonsense x");
        assert_eq!(request("append t expect=0"), "APPEND t expect=0 0\n");
        assert_eq!(request("append t a = b"), "APPEND t 5\na = b");
        assert_eq!(request("append t expect=3 é "), "APPEND t expect=3 3\né ");
        assert_eq!(request("read t 0 bytes=1KiB wait=5s"), "READ t 0 bytes=1024 wait=5000");
        assert_eq!(request("acquire 1m 1m"), "ACQUIRE 1m 60000");
        assert_eq!(request("put t wait=5s"), "PUT t wait=5s");
        assert_eq!(meant(b"reed t 0"), Some("READ"));
        assert_eq!(request("TOPICS"), "TOPICS");
        assert_eq!(read("  "), Typed::Nothing);
        assert_eq!(read("# note"), Typed::Nothing);
        assert_eq!(read("quit"), Typed::Quit);
    }
}
