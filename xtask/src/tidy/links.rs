//! Links between the pages: each must lead to a file of the repository and, with a `#`, to a heading there.

use std::path::Path;

use super::File;

/// Links to files or headings that do not exist.
pub(crate) fn check(root: &Path, files: &[File]) -> Vec<String> {
    let pages: Vec<&File> = files.iter().filter(|file| file.path.ends_with(".md")).collect();
    let mut findings = Vec::new();
    for page in &pages {
        for (line, link) in links(&page.text) {
            let (target, heading) = link.split_once('#').unwrap_or((link, ""));
            let target =
                if target.is_empty() { page.path.clone() } else { from(&page.path, target) };
            let known = pages.iter().find(|page| page.path == target);
            let has_heading = |page: &&File| headings(&page.text).any(|it| it == heading);
            if known.is_none() && !root.join(&target).exists() {
                findings.push(format!("{}:{line}: there is no {target}", page.path));
            } else if !heading.is_empty() && !known.is_some_and(has_heading) {
                findings.push(format!("{}:{line}: {target} has no heading #{heading}", page.path));
            }
        }
    }
    findings
}

/// Links of a page to others, each with its line from one.
pub(crate) fn links(text: &str) -> impl Iterator<Item = (usize, &str)> {
    prose(text).flat_map(|(line, text)| {
        let ends = text.match_indices("](").map(move |(at, open)| &text[at + open.len()..]);
        let links = ends.filter_map(|rest| rest.split(')').next());
        links
            .filter(|link| !link.contains("://") && !link.starts_with("mailto:"))
            .map(move |it| (line, it))
    })
}

/// Lines outside of code blocks, counted from one.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_code = false;
    (1..).zip(text.lines()).filter(move |(_, line)| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

/// The names by which links find the headings of a page.
fn headings(text: &str) -> impl Iterator<Item = String> {
    let titles = prose(text).filter_map(|(_, line)| line.strip_prefix('#'));
    titles.map(|title| {
        let title = title.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.chars().filter(|one| one.is_alphanumeric() || matches!(one, '-' | '_')).collect()
    })
}

/// The path that `link` means on the page at `path`.
pub(crate) fn from(path: &str, link: &str) -> String {
    let mut parts: Vec<&str> = path.split('/').collect();
    parts.pop();
    for part in link.split('/').filter(|part| !matches!(*part, "" | ".")) {
        if part == ".." {
            parts.pop();
        } else {
            parts.push(part);
        }
    }
    parts.join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_must_lead_somewhere() {
        let one =
            "# One\n[a](b/two.md) [b](b/two.md#its-end) [c](#one) [d](https://example.com/x)\n";
        let two =
            "# Two\n```\n# no heading\n[no link](x)\n```\n## Its `end`!\n[up](../one.md#one)\n";
        let check = |one, two| {
            let files = [File::new("one.md", one), File::new("b/two.md", two)];
            check(Path::new("/nowhere"), &files)
        };
        assert_eq!(check(one, two), Vec::<String>::new());
        let findings = check("[a](three.md)\n\n[b](b/two.md#no-heading)\n", two);
        assert_eq!(findings.len(), 3, "{findings:?}");
        assert!(findings[0].starts_with("one.md:1: there is no three.md"));
        assert!(findings[1].starts_with("one.md:3: b/two.md has no heading"));
        assert!(findings[2].starts_with("b/two.md:7: one.md has no heading"));
    }
}
