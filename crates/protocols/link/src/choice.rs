//! Which topics a list of names chooses. In a name, `*` stands for any text.

/// Whether any of `patterns` fits `name`.
pub(crate) fn any_fits(patterns: &[String], name: &str) -> bool {
    patterns.iter().any(|pattern| fits(pattern, name))
}

/// Whether a link copies the source's topic `name`. A leading `_` marks the topics of a server or its tools, so it has to be
/// asked for.
pub(crate) fn chooses(topics: &[String], exclude: &[String], name: &str) -> bool {
    let asks = |it: &String| fits(it, name) && (it.starts_with('_') || !name.starts_with('_'));
    topics.iter().any(asks)
        && !any_fits(exclude, name)
        && !thetis_catalog::is_internal(name)
        && !name.starts_with("non-persistent://")
}

/// Whether a link may copy some topic whose name begins with `prefix`.
pub(crate) fn may_choose(topics: &[String], exclude: &[String], prefix: &str) -> bool {
    let may_fit = |pattern: &String| match pattern.split_once('*') {
        Some((first, _)) => first.starts_with(prefix) || prefix.starts_with(first),
        None => pattern.starts_with(prefix),
    };
    topics.iter().any(may_fit) && !any_fits_all(exclude, prefix)
}

/// Whether one of `patterns` fits every name that begins with `prefix`.
pub(crate) fn any_fits_all(patterns: &[String], prefix: &str) -> bool {
    patterns.iter().any(|it| it.ends_with('*') && fits(it, prefix))
}

fn fits(pattern: &str, name: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == name };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inner = name.strip_prefix(first).and_then(|it| it.strip_suffix(last));
    let after = |text, part| str::split_once(text, part).map(|(_, after)| after);
    inner.and_then(|inner| middle.split('*').try_fold(inner, after)).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_any_text_but_not_for_a_leading_underscore() {
        for (pattern, name, is_chosen) in [
            ("*", "orders", true),
            ("orders", "orders-eu", false),
            ("o*-*-eu", "orders-new-eu", true),
            ("o*-*-eu", "orders-eu", false),
            ("ab*ba", "aba", false),
            ("*", "_schemas", false),
            ("_*", "_schemas", true),
            ("_*", "__consumer_offsets", false),
            ("*", "tmp-1", false),
        ] {
            let chosen = chooses(&[pattern.to_owned()], &["tmp*".to_owned()], name);
            assert_eq!(chosen, is_chosen, "{pattern} {name}");
        }
    }
}
