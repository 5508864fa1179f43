//! The documents of persisted formats: each format has its layout, its versions and an example, in the same order.
//!
//! A page describes one format under headings, or is a catalogue with a section for each format.

use super::File;

const DIRECTORY: &str = "docs/formats/";
/// The headings of a page about one format.
const HEADINGS: [&str; 5] =
    ["## Layout", "## Write order", "## Crash table", "## Versions", "## Example"];
/// How paragraphs begin in each section of a catalogue.
const LABELS: [&str; 3] = ["**Layout.**", "**Versions.**", "**Example.**"];

/// Parts that are missing or out of order.
pub(crate) fn check(files: &[File]) -> Vec<String> {
    let document = |file: &&File| {
        file.path.starts_with(DIRECTORY)
            && file.path.ends_with(".md")
            && !file.path.ends_with("/README.md")
    };
    files.iter().filter(document).flat_map(check_page).collect()
}

fn check_page(file: &File) -> Vec<String> {
    let sections = file.text.split("\n## ").skip(1);
    let is_catalogue = sections.clone().any(|section| section.contains(LABELS[0]));
    if is_catalogue {
        sections.filter_map(|section| check_format(&file.path, section, &LABELS)).collect()
    } else {
        check_format(&file.path, &file.text, &HEADINGS).into_iter().collect()
    }
}

fn check_format(path: &str, text: &str, parts: &[&str]) -> Option<String> {
    let mut lines = text.lines();
    let title = lines.next().unwrap_or_default();
    let missing = parts.iter().find(|&&part| !lines.any(|line| line.starts_with(part)))?;
    let all = parts.join(", ");
    Some(format!("{path}: {title:?} has no {missing:?} in its place; all, in order: {all}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(lines: &[&str]) -> usize {
        check(&[File::new("docs/formats/a.md", &format!("# A\n{}\n", lines.join("\n")))]).len()
    }

    #[test]
    fn headings_are_complete_and_in_order() {
        let mut headings = HEADINGS;
        assert_eq!(findings(&headings), 0);
        assert_eq!(findings(&headings[1..]), 1);
        assert_eq!(findings(&headings[..4]), 1);
        assert_eq!(findings(&[]), 1);
        headings.swap(2, 3);
        assert_eq!(findings(&headings), 1);
        assert_eq!(check(&[File::new("docs/formats/README.md", "# Formats\n")]).len(), 0);
    }

    #[test]
    fn each_format_of_a_catalogue_is_complete() {
        let complete = LABELS.join("\n");
        assert_eq!(findings(&["## B", &complete, "## C", &complete]), 0);
        for label in LABELS {
            assert_eq!(findings(&["## B", &complete.replace(label, ""), "## C", &complete]), 1);
        }
    }
}
