//! Which user the subject of a client certificate is: Apache Kafka's `ssl.principal.mapping.rules`.

use std::str::FromStr;

use thetis_access::{ANONYMOUS, ANY_NAME, as_java_spells, group_in};
use thetis_pattern::Replacer;

/// The rules, in order. Without any, the subject is the user.
#[derive(Clone, Debug, Default)]
pub struct PrincipalMapping(Vec<MappingRule>);

#[derive(Clone, Debug)]
enum MappingRule {
    Default,
    /// With what changes the case of the result.
    Replace(Box<Replacer>, fn(&str) -> String),
}

/// The text before the next slash that no backslash protects, and the text after it.
fn split_at_slash(text: &str) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    text.split_once(|letter| {
        let ends = letter == '/' && !is_escaped;
        is_escaped = !is_escaped && letter == '\\';
        ends
    })
}

/// The first rule of `text`, and what follows it.
fn first_rule(text: &str) -> Result<(MappingRule, &str), String> {
    const FORM: &str = "write RULE:PATTERN/REPLACEMENT/ with an optional L or U, or DEFAULT";
    if let Some(rest) = text.strip_prefix("DEFAULT") {
        return Ok((MappingRule::Default, rest));
    }
    let (pattern, rest) = text.strip_prefix("RULE:").and_then(split_at_slash).ok_or(FORM)?;
    let (replacement, rest) = split_at_slash(rest).ok_or(FORM)?;
    let (case, rest): (fn(&str) -> String, _) = match rest.split_at_checked(1) {
        Some(("L", rest)) => (str::to_lowercase, rest),
        Some(("U", rest)) => (str::to_uppercase, rest),
        _ => (str::to_owned, rest),
    };
    Ok((MappingRule::Replace(Box::new(Replacer::new(pattern, replacement)?), case), rest))
}

impl FromStr for PrincipalMapping {
    type Err = String;

    fn from_str(text: &str) -> Result<PrincipalMapping, String> {
        let (mut rules, mut left) = (Vec::new(), text.trim());
        while !left.is_empty() {
            let wrong = |why| format!("the rule at {left:?} is not valid: {why}");
            let (rule, rest) = first_rule(left).map_err(wrong)?;
            let rest = rest.trim_start();
            let next = rest.strip_prefix(',').or(rest.is_empty().then_some(rest));
            left = next.ok_or_else(|| wrong("put a comma after it".to_owned()))?.trim_start();
            rules.push(rule);
        }
        Ok(PrincipalMapping(rules))
    }
}

impl PrincipalMapping {
    /// `None` if no rule matches, or the result is no name of one user.
    pub(crate) fn user_of(&self, subject: &str) -> Option<String> {
        if self.0.is_empty() {
            return Some(subject.to_owned());
        }
        let spelled = as_java_spells(subject);
        let user = self.0.iter().find_map(|rule| match rule {
            MappingRule::Default => Some(subject.to_owned()),
            MappingRule::Replace(replacer, case) => replacer.replace(&spelled).map(|it| case(&it)),
        })?;
        let is_reserved =
            ["", ANY_NAME, ANONYMOUS].contains(&&user[..]) || group_in(&user).is_some();
        (!is_reserved).then_some(user)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rule_that_matches_the_whole_subject_names_the_user() {
        let rules = r"RULE:^CN=(.*?),OU=Services.*$/$1/, RULE:^CN=(.*?),OU=(.*?),O=a\/b$/$1@$2/L,
                      RULE:CN=([^,]*),O=up/$1/U";
        let mapping: PrincipalMapping = rules.parse().unwrap();
        for (subject, user) in [
            ("CN=billing,OU=Services,O=x", Some("billing")),
            ("CN=Ada,OU=Admin,O=a/b", Some("ada@admin")),
            ("CN=ada,O=up", Some("ADA")),
            ("CN=ada,O=upper", None),
            ("CN=*,OU=Services", None),
            ("CN=Group:staff,OU=Services", None),
        ] {
            assert_eq!(mapping.user_of(subject).as_deref(), user, "{subject}");
        }
        let ascii: PrincipalMapping = r"RULE:CN=(\w+).*/$1/".parse().unwrap();
        assert_eq!(ascii.user_of("CN=Jörg").as_deref(), Some("J"), "as in Java");
        let with_default: PrincipalMapping = format!("{rules},DEFAULT").parse().unwrap();
        assert_eq!(with_default.user_of("CN=ada").as_deref(), Some("CN=ada"));
        for wrong in ["RULE:a/b", "RULE:(a)/$2/", "RULE:(?=a)/b/", "RULE:a/b/l", "DEFAULT DEFAULT"]
        {
            assert!(wrong.parse::<PrincipalMapping>().is_err(), "{wrong}");
        }
    }
}
