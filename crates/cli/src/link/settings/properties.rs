//! The syntax of a Kafka client's configuration: Java's properties with a JAAS entry in them, or librdkafka's lines. Knows
//! nothing of links. Errors name lines and known keys, and never quote the file: after a typo, any part of it may be a secret.

use std::collections::BTreeMap;

/// What the options of the JAAS entry begin with among the keys.
pub(super) const JAAS: &str = "JAAS option ";

/// Keys of librdkafka, which has no escapes and no continuation lines.
const LITERAL_KEYS: [&str; 3] =
    ["sasl.username", "sasl.password", "sasl.oauthbearer.client.secret"];

/// The settings that have not been taken yet, each with its line.
pub(super) struct Properties(BTreeMap<String, (usize, String)>);

impl Properties {
    /// The last value of a key counts.
    pub(super) fn parse(text: &str) -> Result<Properties, String> {
        let is_blank =
            |it: char| it.is_whitespace() || matches!(it, '\u{feff}' | '\u{200b}' | '\x1a');
        let lines = text.lines().flat_map(|it| it.trim_end_matches('\r').split('\r'));
        let mut lines = (1..).zip(lines.map(|it| it.trim_matches(is_blank)));
        let mut all = BTreeMap::new();
        while let Some((number, line)) = lines.next() {
            if line.is_empty() || line.starts_with(['#', '!', ';']) || line.starts_with("//") {
                continue;
            }
            let end = line.find(|it| matches!(it, '=' | ':') || is_blank(it));
            let (key, rest) = line.split_at(end.unwrap_or(line.len()));
            let rest = rest.trim_start();
            let mut value = rest.strip_prefix(['=', ':']).unwrap_or(rest).to_owned();
            if !LITERAL_KEYS.contains(&key) {
                while (value.len() - value.trim_end_matches('\\').len()) % 2 == 1 {
                    value.pop();
                    value += lines.next().unwrap_or_default().1;
                }
                value = unescaped(&value).ok_or_else(|| {
                    format!("line {number} has an invalid \\u escape; write a backslash as \\\\")
                })?;
            }
            all.insert(key.to_owned(), (number, value.trim().to_owned()));
        }
        Ok(Properties(all))
    }

    /// Replaces the JAAS entry with its options. Returns the name of its module, without the package.
    pub(super) fn open_jaas(&mut self) -> Result<Option<String>, String> {
        let Some((line, entry)) = self.0.remove("sasl.jaas.config").filter(|it| !it.1.is_empty())
        else {
            return Ok(None);
        };
        let module = self.add_options(line, &entry).ok_or_else(|| {
            format!(
                "sasl.jaas.config in line {line} is not of the form MODULE required NAME=\"VALUE\" ...; end it with a semicolon, \
                 continue its lines with \\, use straight quotes, and write a quote in a value as \\\\\""
            )
        })?;
        Ok(module.rsplit('.').next().map(str::to_owned))
    }

    fn add_options(&mut self, line: usize, mut rest: &str) -> Option<String> {
        let module = word(&mut rest)?;
        let flag = word(&mut rest)?.to_ascii_lowercase();
        while !rest.starts_with(';') {
            let name = word(&mut rest)?;
            rest = rest.strip_prefix('=')?.trim_start();
            self.0.insert(format!("{JAAS}{name}"), (line, word(&mut rest)?));
        }
        let rest = rest[1..].trim_start();
        let is_flag = matches!(&flag[..], "required" | "requisite" | "sufficient" | "optional");
        (is_flag && (rest.is_empty() || rest.starts_with(['#', '/']))).then_some(module)
    }

    /// Removes these keys, and returns the first value among them that is not empty.
    pub(super) fn take_secret(&mut self, keys: &[&str]) -> Result<Option<String>, String> {
        let found = Vec::from_iter(keys.iter().filter_map(|key| self.0.remove(*key)));
        let Some((line, value)) = found.into_iter().find(|it| !it.1.is_empty()) else {
            return Ok(None);
        };
        if (value.starts_with("${") || value.starts_with("{{")) && value.ends_with('}') {
            return Err(format!("line {line} has a placeholder; write the value itself"));
        }
        Ok(Some(value))
    }

    /// The same for a value that may be shown or logged, and so must not have run into a secret.
    pub(super) fn take(&mut self, keys: &[&str]) -> Result<Option<String>, String> {
        for (line, value) in keys.iter().filter_map(|key| self.0.get(*key)) {
            if value.starts_with(['"', '\'']) || value.contains(" #") || value.contains(" ;") {
                return Err(format!(
                    "line {line} has quotes or a comment, which would count as part of the value; remove them"
                ));
            }
            let value = value.to_ascii_lowercase().replace(' ', "");
            if ["password=", "secret=", "user.info=", "key=", "pem="]
                .iter()
                .any(|it| value.contains(it))
            {
                return Err(format!(
                    "a value in line {line} includes another setting; check its quotes and line ends"
                ));
            }
        }
        self.take_secret(keys)
    }

    /// The keys that are left, each with its line and its value.
    pub(super) fn left(&self) -> impl Iterator<Item = (&str, usize, &str)> {
        self.0.iter().map(|(key, (line, value))| (&key[..], *line, &value[..]))
    }
}

fn unescaped(text: &str) -> Option<String> {
    let mut units = Vec::new();
    let mut letters = text.chars();
    while let Some(mut letter) = letters.next() {
        if letter == '\\' {
            letter = escaped(letters.next()?);
            if letter == 'u' {
                units.push(
                    u16::from_str_radix(&String::from_iter(letters.by_ref().take(4)), 16).ok()?,
                );
                continue;
            }
        }
        units.extend_from_slice(letter.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16(&units).ok()
}

/// What a letter means after a backslash.
fn escaped(letter: char) -> char {
    match letter {
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'f' => '\x0c',
        other => other,
    }
}

/// Takes a word of JAAS, with or without quotes, and the blanks after it.
fn word(rest: &mut &str) -> Option<String> {
    let mut letters = rest.chars();
    let Some(quote @ ('"' | '\'')) = letters.next() else {
        let end = rest.find(|it: char| !it.is_alphanumeric() && !"._-$@".contains(it))?;
        let (word, after) = rest.split_at(end);
        *rest = after.trim_start();
        return (end > 0).then(|| word.to_owned());
    };
    let mut word = String::new();
    loop {
        match letters.next()? {
            '\\' => word.push(escaped(letters.next()?)),
            letter if letter == quote => break,
            letter => word.push(letter),
        }
    }
    *rest = letters.as_str().trim_start();
    Some(word)
}
