//! Everything that reaches stdout: aligned tables for people, JSON lines for programs. Text may
//! change between versions, JSON only gains fields. Other people's text is escaped here, so that it cannot steer a
//! terminal or forge a line.

use std::io::{self, IsTerminal as _, Write};
use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

use serde::Serialize;
use thetis_input::escape;
use thetis_types::quantity::TIME_UNITS;

/// The end of the year 9999, in milliseconds since 1970. Later times cannot be written.
pub const TIME_MS_MAX: i64 = 253_402_300_799_999;

/// Rows under headings; each column as wide as its widest cell, numbers to the right.
pub struct Table {
    headings: Vec<&'static str>,
    rows: Vec<Vec<String>>,
    empty_note: Option<String>,
}

impl Table {
    /// An empty table.
    pub fn new(headings: &[&'static str]) -> Table {
        Table { headings: headings.to_vec(), rows: Vec::new(), empty_note: None }
    }

    /// A table with these rows.
    pub fn of<const N: usize>(
        headings: &[&'static str; N],
        rows: impl IntoIterator<Item = [String; N]>,
    ) -> Table {
        let mut table = Table::new(headings);
        rows.into_iter().for_each(|row| table.row(row));
        table
    }

    /// Has [`list`] write this to stderr in place of a table without rows.
    #[must_use]
    pub fn or_note(self, note: &str) -> Table {
        Table { empty_note: Some(escape::line(note).into_owned()), ..self }
    }

    /// Adds a row with a cell for each heading.
    pub fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        self.rows.push(cells.into_iter().map(|cell| escape::line(&cell).into_owned()).collect());
    }

    /// The table below other text: after an empty line, and only if it has rows.
    pub fn section(&self) -> String {
        if self.rows.is_empty() { String::new() } else { format!("\n{}", self.text()) }
    }

    /// The table as text, every line ended.
    pub fn text(&self) -> String {
        let cells = |column: usize| self.rows.iter().filter_map(move |row| row.get(column));
        let columns: Vec<(usize, bool)> = (0..self.headings.len())
            .map(|column| {
                let width = cells(column).map(|cell| cell.chars().count()).max().unwrap_or(0);
                let mut numeric = cells(column).peekable();
                let right = numeric.peek().is_some() && numeric.all(|cell| is_numeric(cell));
                (width.max(self.headings[column].len()), right)
            })
            .collect();
        let mut out = String::new();
        let headings: Vec<String> = self.headings.iter().map(ToString::to_string).collect();
        for row in std::iter::once(&headings).chain(&self.rows) {
            let mut line = String::new();
            for (cell, (width, right)) in row.iter().zip(&columns) {
                if *right {
                    line.push_str(&format!("{cell:>width$}  "));
                } else {
                    line.push_str(&format!("{cell:width$}  "));
                }
            }
            out.push_str(line.trim_end());
            out.push('\n');
        }
        out
    }
}

/// A value in a table. A missing one is a dash.
pub trait TableCell {
    /// Its text.
    fn cell(&self) -> String;
}

impl<T: ToString> TableCell for Option<T> {
    fn cell(&self) -> String {
        self.as_ref().map_or_else(|| "-".to_owned(), T::to_string)
    }
}

macro_rules! plain_cells {
    ($($plain:ty),+) => {
        $(impl TableCell for $plain {
            fn cell(&self) -> String {
                self.to_string()
            }
        })+
    };
}
plain_cells!(str, u16, u32, u64, usize, i32, i64);

/// The row of a table with these values.
#[macro_export]
macro_rules! cells {
    ($($value:expr),+ $(,)?) => {{
        use $crate::output::TableCell as _;
        [$($value.cell()),+]
    }};
}

/// A table with a row for each item. Each column is `HEADING => value`.
#[macro_export]
macro_rules! table {
    (for $item:pat in $items:expr; $($heading:expr => $value:expr,)+) => {
        $crate::output::Table::of(&[$($heading),+], $items.into_iter().map(|$item| $crate::cells![$($value),+]))
    };
}

fn is_numeric(cell: &str) -> bool {
    !cell.is_empty() && cell.chars().all(|c| c.is_ascii_digit() || "-,.".contains(c))
}

/// Whether a person reads stdout.
pub fn is_terminal() -> bool {
    static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());
    *IS_TERMINAL
}

/// Writes lines to stdout. Control characters other than line ends and tabs are escaped.
pub fn text(text: &str) -> io::Result<()> {
    let lines = Vec::from_iter(text.split('\n').map(|line| record(line.as_bytes())));
    let mut out = io::stdout().lock();
    out.write_all(lines.join("\n").as_bytes())?;
    out.flush()
}

/// Writes one line to stdout, whatever the names in it contain.
pub fn line(line: &str) -> io::Result<()> {
    text(&format!("{}\n", escape::line(line)))
}

/// Writes one line to stderr.
pub fn note(line: &str) {
    eprintln!("{}", escape::line(line));
}

/// Writes a warning to stderr.
pub fn warn(warning: impl std::fmt::Display) {
    note(&format!("thetis: warning: {warning}"));
}

/// Says what a command that deletes has done, or under `--dry-run` would do.
pub fn deleted(is_dry_run: bool, what: &str) -> io::Result<()> {
    line(&format!("{} {what}", if is_dry_run { "would delete" } else { "deleted" }))
}

/// The last words of a command under `--dry-run`.
pub fn end_dry_run(is_dry_run: bool) {
    if is_dry_run {
        note("nothing was changed; leave out --dry-run to do it");
    }
}

/// A key or a value on one line. Tabs stay; bytes that are not UTF-8 become `\xff`.
pub fn record(bytes: &[u8]) -> String {
    let mut shown = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        shown += &Vec::from_iter(chunk.valid().split('\t').map(escape::line)).join("\t");
        shown += &chunk.invalid().escape_ascii().to_string();
    }
    shown
}

/// Writes each item as one line of JSON to stdout.
pub fn json<T: Serialize>(items: impl IntoIterator<Item = T>) -> io::Result<()> {
    let mut out = io::stdout().lock();
    for item in items {
        json_line(&mut out, &item)?;
    }
    out.flush()
}

/// Writes a result as a line of JSON, or else its text for people.
pub fn result(is_json: bool, item: &impl Serialize, for_people: &str) -> io::Result<()> {
    if is_json { json([item]) } else { text(for_people) }
}

/// The same where the text for people is one line.
pub fn result_line(is_json: bool, item: &impl Serialize, for_people: &str) -> io::Result<()> {
    if is_json { json([item]) } else { line(for_people) }
}

/// Writes a list as lines of JSON, or else its table.
pub fn list<T: Serialize>(is_json: bool, items: &[T], table: &Table) -> io::Result<()> {
    match &table.empty_note {
        _ if is_json => json(items),
        Some(line) if items.is_empty() => writeln!(io::stderr(), "{line}"),
        _ => text(&table.text()),
    }
}

/// Writes one item as a line of JSON.
pub fn json_line(out: &mut impl Write, item: &impl Serialize) -> io::Result<()> {
    if is_terminal() {
        out.write_all(escape::json(&serde_json::to_string(item)?).as_bytes())?;
    } else {
        serde_json::to_writer(&mut *out, item)?;
    }
    out.write_all(b"\n")
}

/// `1.5 MiB`: bytes for people, three digits.
pub fn bytes(count: u64) -> String {
    const UNITS: [&str; 5] = ["KiB", "MiB", "GiB", "TiB", "PiB"];
    if count < 1024 {
        return format!("{count} B");
    }
    let mut unit = 0;
    let mut whole = count;
    let mut rest = 0;
    while whole >= 1024 && unit < UNITS.len() {
        rest = whole % 1024;
        whole /= 1024;
        unit += 1;
    }
    let name = UNITS[unit - 1];
    if whole >= 100 {
        format!("{whole} {name}")
    } else {
        format!("{whole}.{} {name}", rest * 10 / 1024)
    }
}

/// A variant of an enumeration, as the API spells it.
pub fn word(variant: impl Serialize) -> String {
    serde_json::json!(variant).as_str().unwrap_or_default().to_owned()
}

/// `3 records`, `1 record`.
pub fn counted<T: std::fmt::Display>(count: T, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

/// Milliseconds since 1970 in RFC 3339.
pub fn time(ms: i64) -> String {
    let since = Duration::from_millis(ms.clamp(0, TIME_MS_MAX).unsigned_abs());
    humantime::format_rfc3339_millis(UNIX_EPOCH + since).to_string()
}

/// `1h30m`: a duration for people, exactly.
pub fn duration(ms: u64) -> String {
    let mut rest_ms = ms;
    let mut text = String::new();
    for (name, unit_ms) in TIME_UNITS {
        if rest_ms >= unit_ms {
            text += &format!("{}{name}", rest_ms / unit_ms);
            rest_ms %= unit_ms;
        }
    }
    if text.is_empty() { "0s".to_owned() } else { text }
}

/// `3h`: a time for people, in the largest unit that it has.
pub fn span(ms: i64) -> String {
    let seconds = ms.max(0) / 1000;
    let units = [(86_400, "d"), (3_600, "h"), (60, "m")];
    let unit = units.into_iter().find(|(length, _)| seconds >= *length);
    let (length, name) = unit.unwrap_or((1, "s"));
    format!("{}{name}", seconds / length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_align_text_left_and_numbers_right() {
        let mut table = Table::new(&["TOPIC", "PARTITIONS"]);
        table.row(["a".to_owned(), "4".to_owned()]);
        table.row(["longer".to_owned(), "12".to_owned()]);
        assert_eq!(table.text(), "TOPIC   PARTITIONS\na                4\nlonger          12\n");
    }

    #[test]
    fn spans_have_one_unit() {
        let shown = [-5, 59_999, 3_600_000, 90_000_000].map(span);
        assert_eq!(shown, ["0s", "59s", "1h", "1d"]);
    }

    #[test]
    fn durations_have_all_their_units() {
        assert_eq!([0, 604_800, 5_400_000].map(duration), ["0s", "10m4s800ms", "1h30m"]);
    }

    #[test]
    fn bytes_are_shown_with_three_digits() {
        assert_eq!(bytes(0), "0 B");
        assert_eq!(bytes(1023), "1023 B");
        assert_eq!(bytes(1536), "1.5 KiB");
        assert_eq!(bytes(64 << 20), "64.0 MiB");
        assert_eq!(bytes(400 << 30), "400 GiB");
    }
}
