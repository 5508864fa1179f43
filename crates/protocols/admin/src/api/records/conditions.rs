//! The language of a search's `where`, such as `value.total > 100 and headers.source = web`
//! (docs/protocols/api-records.md). Owns its syntax and its limits. `fields` evaluates one condition.

use super::fields::{Literal, Operator, Test};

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
                return Err(parser.expected("`and` or `or`; put a text with spaces in quotes"));
            }
            all.push(parser.condition(is_or)?);
        }
        Ok(Conditions(all))
    }

    /// The conditions on one part of a record, with their positions.
    pub(super) fn on(&self, part: Part) -> impl Iterator<Item = (usize, &Condition)> {
        self.0.iter().enumerate().filter(move |(_, it)| it.part == part)
    }

    /// Whether a record matches if the conditions at the positions `met` hold. `and` binds more tightly than `or`.
    pub(super) fn hold(&self, met: &[usize]) -> bool {
        let mut holds = true;
        for (position, condition) in self.0.iter().enumerate() {
            if condition.begins_alternative && holds {
                return true;
            }
            holds = (holds || condition.begins_alternative) && met.contains(&position);
        }
        holds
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

    fn literal(&mut self, operator: Operator) -> Result<Literal, String> {
        self.rest = self.rest.trim_start();
        if let Some(text) = self.quoted()? {
            return Ok(Literal::Text(text));
        }
        let start = self.rest;
        let word = self.bare(|it| !it.is_whitespace() && !"=<>()\"".contains(it));
        match word.map(Literal::of_word) {
            // A mistyped number would be compared as a text, with a result that looks plausible.
            Some(Literal::Text(text)) if operator.is_ordering() && !is_like_time(&text) => {
                self.rest = start;
                Err(self.expected("a number, a date, or a text in quotes"))
            }
            literal => literal.ok_or_else(|| self.expected("a number, a text or null")),
        }
    }

    /// A text in single or double quotes, in which a backslash protects the next character.
    fn quoted(&mut self) -> Result<Option<String>, String> {
        let mut chars = self.rest.chars();
        let Some(quote @ ('"' | '\'')) = chars.next() else { return Ok(None) };
        let mut text = String::new();
        while let Some(char) = chars.next() {
            if char == quote {
                self.rest = chars.as_str();
                return Ok(Some(text));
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

fn is_like_time(text: &str) -> bool {
    text.starts_with(|it: char| it.is_ascii_digit()) && text.contains(['-', ':'])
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

    fn holds(text: &str, json: &str) -> bool {
        let conditions = Conditions::parse(text).unwrap();
        let met = conditions.on(Part::Value);
        let met = met.filter(|(_, it)| it.test.holds_for_json(json.as_bytes(), &it.path));
        conditions.hold(&Vec::from_iter(met.map(|(position, _)| position)))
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
            ("value.price < '10'", false),
            ("value.gift = true", true),
            ("value.at >= 2026-01-31", true),
            ("value.at < 2026-01-31T12:00:00Z", false),
            ("value.customer.city = \"New York\"", true),
            ("value.customer.zip = '1067'", false),
            ("value.customer.zip contains 010", true),
            ("value.customer contains York", true),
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
            ("€", "at `€`"),
            (&many, "over 16 conditions"),
            (&deep, "over 16 names"),
        ] {
            let error = Conditions::parse(text).unwrap_err();
            assert!(error.contains(words), "{text}: {error}");
        }
    }
}
