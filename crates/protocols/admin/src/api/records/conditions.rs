//! The language of a search's `where`, such as `value.total > 100 and headers.source = web`
//! (docs/protocols/api-records.md). Owns its syntax and its limits. `fields` evaluates one condition.

use super::fields::{Operator, Test, Verdict};
use super::literal::Literal;

/// Conditions of one search. Each one reads a key or value once.
const CONDITIONS_MAX: usize = 16;

/// Names in the path of a field.
const PATH_NAMES_MAX: usize = 16;

/// The longer ones first.
const OPERATORS: [(&str, Operator); 8] = [
    ("contains", Operator::Contains),
    ("==", Operator::Equal),
    ("!=", Operator::NotEqual),
    ("<=", Operator::AtMost),
    (">=", Operator::AtLeast),
    ("=", Operator::Equal),
    ("<", Operator::Less),
    (">", Operator::Greater),
];

/// What word processors, chats and other languages put around a text.
const OTHER_QUOTES: [char; 10] = ['“', '”', '„', '‘', '’', '‚', '«', '»', '`', '´'];

/// Characters of the text that an error repeats.
const SHOWN_CHARS_MAX: usize = 30;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Part {
    Key,
    Value,
    Headers,
}

#[derive(Debug)]
pub(super) struct Condition {
    pub(super) part: Part,
    /// Empty for a whole key or value. A header has one name.
    pub(super) path: Vec<String>,
    pub(super) test: Test,
    /// Whether `or` stands before it.
    begins_alternative: bool,
}

#[derive(Debug)]
pub(super) struct Conditions(Vec<Condition>);

impl Conditions {
    /// The error says what was expected, and where.
    pub(super) fn parse(text: &str) -> Result<Conditions, String> {
        let mut parser = Parser { rest: text };
        let mut all = vec![parser.condition(false)?];
        while !parser.rest.trim().is_empty() {
            if all.len() == CONDITIONS_MAX {
                return Err(format!(
                    "the filter has over {CONDITIONS_MAX} conditions; remove some"
                ));
            }
            let is_or = parser.take_word("or");
            if !is_or && !parser.take_word("and") {
                return Err(
                    parser.expected("`and` or `or`; put a text or time with spaces in quotes")
                );
            }
            all.push(parser.condition(is_or)?);
        }
        Ok(Conditions(all))
    }

    /// The conditions on one part of a record, with their positions.
    pub(super) fn on(&self, part: Part) -> impl Iterator<Item = (usize, &Condition)> {
        self.0.iter().enumerate().filter(move |(_, it)| it.part == part)
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    /// Whether a record matches, from a verdict for each condition. `and` binds more tightly than `or`. A refusal counts only
    /// if the result depends on it.
    pub(super) fn hold(&self, mut verdicts: &[Verdict]) -> Verdict {
        let mut result = Ok(false);
        for alternative in self.0.chunk_by(|_, next| !next.begins_alternative) {
            let (own, rest) = verdicts.split_at(alternative.len());
            verdicts = rest;
            if !own.contains(&Ok(false)) {
                let Some(refusal) = own.iter().find(|it| it.is_err()) else { return Ok(true) };
                result.clone_from(refusal);
            }
        }
        result
    }
}

struct Parser<'a> {
    rest: &'a str,
}

impl<'a> Parser<'a> {
    fn condition(&mut self, begins_alternative: bool) -> Result<Condition, String> {
        let (part, path) = self.field()?;
        let operator = OPERATORS.iter().find(|(text, _)| self.take_word(text));
        let (_, operator) =
            operator.ok_or_else(|| self.expected("=, !=, <, <=, >, >= or contains"))?;
        let test = Test::new(*operator, self.literal(*operator)?)?;
        Ok(Condition { part, path, test, begins_alternative })
    }

    fn field(&mut self) -> Result<(Part, Vec<String>), String> {
        let parts = [("key", Part::Key), ("value", Part::Value), ("headers", Part::Headers)];
        let Some((_, part)) = parts.into_iter().find(|(word, _)| self.take_word(word)) else {
            return Err(self.expected("a field such as key, value.status or headers.source"));
        };
        let mut path = Vec::new();
        while let Some(rest) = self.rest.strip_prefix('.') {
            self.rest = rest;
            let name = self.quoted()?.or_else(|| self.bare(is_in_name).map(str::to_owned));
            path.push(name.ok_or_else(|| self.expected("a name after the dot"))?);
        }
        match part {
            Part::Headers if path.is_empty() => Err(self.expected("a dot and a header's name")),
            Part::Headers => Ok((part, vec![path.join(".")])),
            _ if path.len() > PATH_NAMES_MAX => {
                Err(format!("a field in the filter has over {PATH_NAMES_MAX} names; shorten it"))
            }
            _ => Ok((part, path)),
        }
    }

    /// None for null.
    fn literal(&mut self, operator: Operator) -> Result<Option<Literal>, String> {
        self.rest = self.rest.trim_start();
        if let Some(text) = self.quoted()? {
            return Ok(Some(Literal::new(text, true, operator.is_ordering())));
        }
        let start = Parser { rest: self.rest };
        let word = self.bare(|it| !it.is_whitespace() && !"=<>()\"".contains(it));
        let word = word.ok_or_else(|| start.expected("a number, a text or null"))?;
        // `contains NULL` looks for that text.
        if word == "null" || (word.eq_ignore_ascii_case("null") && operator != Operator::Contains) {
            return Ok(None);
        }
        let literal = Literal::new(word.to_owned(), false, operator.is_ordering());
        // Each of these would be compared as a text, with a result that looks plausible.
        Err(start.expected(match word {
            _ if word.starts_with(OTHER_QUOTES) => "straight quotes, \" or '",
            _ if operator == Operator::Contains => return Ok(Some(literal)),
            _ if operator.is_ordering() && literal.is_only_text() => {
                "a number, a date such as 2026-01-31, a time such as 2026-01-31T23:59:00Z, or a text in quotes"
            }
            "None" | "nil" | "undefined" => "null, or a text in quotes",
            _ if is_like_syntax(word) && word.contains(char::is_alphanumeric) => "one value, not a field, list or pattern; put a text in quotes",
            _ => return Ok(Some(literal)),
        }))
    }

    /// A text in single or double quotes, in which a backslash protects a quote, a slash or a backslash.
    fn quoted(&mut self) -> Result<Option<String>, String> {
        let mut chars = self.rest.chars();
        let Some(quote @ ('"' | '\'')) = chars.next() else { return Ok(None) };
        let mut text = String::new();
        while let Some(char) = chars.next() {
            if char == quote {
                self.rest = chars.as_str();
                return Ok(Some(text));
            }
            // `\n` could be a line break, or part of a Windows path.
            if char == '\\' && !chars.as_str().starts_with(['\\', '"', '\'', '/']) {
                return Err(self.expected(r"\\ for a backslash; there are no escapes such as \n"));
            }
            text.extend(if char == '\\' { chars.next() } else { Some(char) });
        }
        Err(self.expected("a closing quote"))
    }

    fn bare(&mut self, belongs: impl Fn(char) -> bool) -> Option<&'a str> {
        let end = self.rest.find(|it| !belongs(it)).unwrap_or(self.rest.len());
        let (word, rest) = self.rest.split_at(end);
        self.rest = rest;
        Some(word).filter(|it| !it.is_empty())
    }

    /// Takes a keyword in any case, or a sign, if it comes next.
    fn take_word(&mut self, word: &str) -> bool {
        let Some((first, rest)) = self.rest.trim_start().split_at_checked(word.len()) else {
            return false;
        };
        let continues = word.ends_with(is_in_name) && rest.starts_with(is_in_name);
        let is_next = first.eq_ignore_ascii_case(word) && !continues;
        if is_next {
            self.rest = rest;
        }
        is_next
    }

    fn expected(&self, what: &str) -> String {
        match String::from_iter(self.rest.trim().chars().take(SHOWN_CHARS_MAX)).as_str() {
            "" => format!("the filter ends too early: expected {what}"),
            found => format!("the filter is not valid at `{found}`: expected {what}"),
        }
    }
}

/// Such as `value.other`, `[a,b]`, `~^a`, `pai*` or `paid;`.
fn is_like_syntax(word: &str) -> bool {
    matches!(word.split_once('.'), Some(("key" | "value" | "headers", _)))
        || word.starts_with(['[', '~', '*'])
        || word.ends_with([';', ',', '*', '\''])
}

fn is_in_name(char: char) -> bool {
    char.is_alphanumeric() || "_-$@".contains(char)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORDER: &str = r#"{"id": 18446744073709551615, "status": "paid", "total": 12.50, "gift": true,
        "price": "9.90", "note": null, "at": "2026-01-31T23:59:00Z", "a.b": 1, "gr\u00f6\u00dfe": "a \"b\"",
        "customer": {"city": "New York", "zip": "01067"}, "tags": ["new", 7],
        "items": [{"sku": "tea", "count": 2}, 5, {"sku": "cup", "count": 10}]}"#;

    fn verdict(text: &str, json: &str) -> Verdict {
        let conditions = Conditions::parse(text).unwrap();
        let all = conditions.0.iter().map(|it| it.test.holds_for_json(json.as_bytes(), &it.path));
        conditions.hold(&Vec::from_iter(all))
    }

    fn holds(text: &str, json: &str) -> bool {
        verdict(text, json).unwrap()
    }

    #[test]
    fn times_and_numbers_are_ordered_by_meaning() {
        for (json, relation, literal) in [
            (r#""2024-05-04T08:00:00.000000001Z""#, ">", "2024-05-04T08:00:00Z"),
            (r#""2024-05-04T08:00:00.0Z""#, "=", "2024-05-04T13:30+0530"),
            (r#""2024-05-04T07:00:00+00:00""#, "<", "'2024-05-04 08:00:00'"),
            (r#""2024-05-04 09:00:00""#, ">", "2024-05-04T08:00:00Z"),
            (r#""2024-05-04T00:30:00+02:00""#, "<", "2024-05-04"),
            (r#""2024-10-04""#, ">", "2024-5-4"),
            (r#""2024-10-04""#, ">", "2024-10"),
            (r#""2024-10-04""#, ">", "'2024'"),
            (r#""2024-09""#, "<", "2024-10"),
            (r#""10:00:00""#, ">", "9:30"),
            (r#""2024-05-04T08:00:00Z""#, "=", "1714809600000"),
            ("1714809600.5", "=", "2024-05-04T08:00:00.5Z"),
            ("1714809600000", ">", "2021-01-01"),
            ("1714809600000000001", ">", "2024-05-04T08:00:00Z"),
            (r#""3.000000000000000001""#, ">", "3"),
            ("9007199254740993", ">", "9007199254740992.0"),
            ("-0.05", ">", "-.5"),
            ("-0.0", "=", "0"),
            ("1.2e3", "=", "1200"),
            ("99", "<", "'100'"),
            ("7", "=", "07"),
            (r#""Infinity""#, ">", "1e300"),
        ] {
            for operator in ["<", "=", ">"] {
                let text = format!("value {operator} {literal}");
                assert_eq!(verdict(&text, json), Ok(operator == relation), "{json}: {text}");
            }
        }
    }

    #[test]
    fn a_word_without_quotes_means_what_it_says() {
        for (json, test, expected) in [
            (r#""7""#, "= 007", false),
            (r#""007""#, "= 007", true),
            (r#""007""#, "= 7", false),
            (r#""4930""#, "= +4930", false),
            (r#""*/*""#, "= */*", true),
            ("null", "= NULL", true),
            ("true", "= True", true),
            (r#""D:\\new""#, r"= D:\new", true),
            (r#""D:\\new""#, r"= 'D:\\new'", true),
            (r#""unknown""#, "> 2024-05-04", false),
            ("\u{feff}1", "= 1", true),
        ] {
            assert_eq!(holds(&format!("value {test}"), json), expected, "{json} {test}");
        }
    }

    #[test]
    fn a_guess_is_refused_if_the_result_depends_on_it() {
        let morning = r#""2024-05-04T08:00:00""#;
        for (json, test, remedy) in [
            (morning, "> '04.05.2024'", "write a time"),
            (morning, "!= 05/04/24", "write a time"),
            (morning, "> 20240504", "write a time"),
            (morning, "> 07:00", "has a date"),
            (morning, "= 2024-05-04", "whole day"),
            (morning, "> 2024-05-04T09:00+02:00", "no time zone"),
            ("19847", "= 2024-05-04", "the field's unit"),
            (r#""4 May 2024""#, "> 2024-05-04", "not an ISO 8601 time"),
            ("1000", "= 1,000", "write a number"),
        ] {
            let error = verdict(&format!("value {test}"), json).unwrap_err();
            assert!(error.contains(remedy) && error.contains(json.trim_matches('"')), "{error}");
            assert!(holds(&format!("value {test} or value != null"), json));
            assert!(!holds(&format!("value {test} and value = null"), json));
        }
    }

    #[test]
    fn conditions_compare_numbers_as_numbers_and_texts_as_texts() {
        for (text, expected) in [
            ("value.status = paid", true),
            ("value.status=='paid'", true),
            ("value.status = PAID", false),
            ("value.status != paid", false),
            ("value.status contains ai", true),
            ("value.status > 1", false),
            ("value.id = 18446744073709551615", true),
            ("value.id = 18446744073709551614", false),
            ("value.total = 12.5", true),
            ("value.total > 9", true),
            ("value.total<=1e1", false),
            ("value.price < 10", true),
            ("value.price < '10'", true),
            ("value.gift = true", true),
            ("value.at >= 2026-01-31", true),
            ("value.at < 2026-01-31T12:00:00Z", false),
            ("value.customer.city = \"New York\"", true),
            ("value.customer.zip = '1067'", false),
            ("value.customer.zip contains 010", true),
            ("value.customer contains York", true),
            ("value contains größe", true),
            ("value.'a.b' = 1", true),
            ("value.a.b = 1", false),
            (r#"value.größe = "a \"b\"""#, true),
        ] {
            assert_eq!(holds(text, ORDER), expected, "{text}");
        }
    }

    #[test]
    fn an_array_matches_by_any_element_and_a_missing_field_is_null() {
        for (text, expected) in [
            ("value.tags = new", true),
            ("value.tags != new", false),
            ("value.tags >= 7", true),
            ("value.items.sku = cup", true),
            ("value.items.count > 10", false),
            ("value.note = null", true),
            ("value.note = 'null'", false),
            ("value.absent = null", true),
            ("value.status.deeper = null", true),
            ("value.absent != 1", true),
            ("value.absent < 1", false),
            ("value.customer != null", true),
        ] {
            assert_eq!(holds(text, ORDER), expected, "{text}");
        }
        assert!(holds("value.tags != null", r#"{"tags": []}"#));
    }

    #[test]
    fn and_binds_more_tightly_than_or() {
        let (yes, no) = ("value.gift = true", "value.gift = false");
        for (text, expected) in [
            (format!("{yes} and {no}"), false),
            (format!("{no} OR {yes}"), true),
            (format!("{yes} or {no} and {no}"), true),
            (format!("{no} and {yes} or {no}"), false),
            (format!("{no} and {yes} or {yes} and {yes}"), true),
        ] {
            assert_eq!(holds(&text, ORDER), expected, "{text}");
        }
    }

    #[test]
    fn what_is_not_json_has_no_fields_however_deep_it_is() {
        let deep = "[".repeat(1 << 20) + &"]".repeat(1 << 20);
        for json in ["", "a", r#"{"a": 1"#, r#"{"a": 1} x"#, &deep, &format!(r#"{{"a": {deep}}}"#)]
        {
            assert!(!holds("value.a = 1", json));
        }
    }

    #[test]
    fn an_error_names_the_place_and_what_was_expected() {
        let many = ["key = 1"; CONDITIONS_MAX + 1].join(" or ");
        let deep = format!("value{} = 1", ".a".repeat(PATH_NAMES_MAX + 1));
        for (text, words) in [
            (" ", "ends too early: expected a field"),
            ("status = paid", "at `status = paid`: expected a field"),
            ("values.a = 1", "expected a field"),
            ("value. = 1", "a name after the dot"),
            ("headers = 1", "a header's name"),
            ("value.a ~ 1", "at `~ 1`: expected ="),
            ("value.a <> 1", "at `> 1`: expected a number"),
            ("value.a > $100", "at `$100`: expected a number, a date"),
            ("value.a <= 1O0", "at `1O0`"),
            ("value.a = 'b", "a closing quote"),
            ("value.a = New York", "at `York`: expected `and` or `or`"),
            ("value.a = 1 and", "ends too early"),
            ("value.a < null", "only = and != work with null"),
            ("value.a > 04-05-24", "a date such as"),
            ("value.a > 2023-02-29", "a date such as"),
            ("value.a = None", "expected null"),
            ("value.a = “b”", "straight quotes"),
            (r"value.a = 'D:\new'", "for a backslash"),
            ("value.a != value.b", "not a field"),
            ("€", "at `€`"),
            (&many, "over 16 conditions"),
            (&deep, "over 16 names"),
        ] {
            let error = Conditions::parse(text).unwrap_err();
            assert!(error.contains(words), "{text}: {error}");
        }
    }
}
