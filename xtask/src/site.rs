//! `cargo xtask site`: builds the manual with mdBook, and checks the links of the result. `docs/SUMMARY.md` chooses the
//! pages, and `book.toml` their appearance.
//!
//! Pages link to files outside `docs/`, and mdBook reads only one directory. So the pages and the files that they link to
//! are first copied to a directory with the layout of the repository.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::tidy::links;
use crate::{command, compile, tools};

const SUMMARY: &str = "docs/SUMMARY.md";

/// Builds the site in `target/site`. Fails if the summary omits a page of `docs/`, or if a link is broken.
pub(crate) fn build(repository: &Path) -> Result<()> {
    let summary = relative_to_root(&read(&repository.join(SUMMARY))?);
    let listed = links::links(&summary).map(|(_, link)| link);
    let pages: Vec<&str> = listed.filter(|link| !link.is_empty()).collect();
    let mut findings = unlisted_pages(repository, "docs", &pages)?;

    let target = compile::target_directory(repository)?;
    let book = target.join("site-source");
    stage(repository, &book, &summary, &pages)?;
    let site = target.join("site");
    let mut mdbook = Command::new(tools::mdbook(repository)?);
    command::run(mdbook.arg("build").arg(&book).arg("--dest-dir").arg(&site))?;

    for page in &pages {
        let html = Path::new(page).with_extension("html");
        findings.extend(broken_links(&site, &html.to_string_lossy())?);
    }
    ensure!(findings.is_empty(), "the site has errors:\n{}", findings.join("\n"));
    println!("site: {} pages; open {}", pages.len(), site.join("index.html").display());
    Ok(())
}

/// The summary with links that start at the repository's root. An empty link is the title of a group, and stays empty.
fn relative_to_root(summary: &str) -> String {
    summary.replace("](", "](docs/").replace("](docs/../", "](").replace("](docs/)", "]()")
}

/// A finding for each page below `directory` that is not in `pages`.
fn unlisted_pages(repository: &Path, directory: &str, pages: &[&str]) -> Result<Vec<String>> {
    let mut findings = Vec::new();
    for entry in fs::read_dir(repository.join(directory))? {
        let entry = entry?;
        let path = format!("{directory}/{}", entry.file_name().to_string_lossy());
        if entry.file_type()?.is_dir() {
            findings.extend(unlisted_pages(repository, &path, pages)?);
        } else if path.ends_with(".md") && path != SUMMARY && !pages.contains(&path.as_str()) {
            findings.push(format!("{path} is missing from {SUMMARY}"));
        }
    }
    Ok(findings)
}

/// Fills `book` with mdBook's input: its settings, the summary, the pages, and the other files that they link to.
fn stage(repository: &Path, book: &Path, summary: &str, pages: &[&str]) -> Result<()> {
    if book.exists() {
        fs::remove_dir_all(book).with_context(|| format!("could not remove {}", book.display()))?;
    }
    let source = book.join("src");
    copy(repository, book, "book.toml")?;
    copy(repository, book, "docs/site.css")?;
    for page in pages {
        copy(repository, &source, page)?;
        let text = read(&repository.join(page))?;
        for (_, link) in links::links(&text) {
            let file = links::from(page, link);
            if !file.ends_with(".md") && repository.join(&file).is_file() {
                copy(repository, &source, &file)?;
            }
        }
    }
    fs::write(source.join("SUMMARY.md"), summary).context("could not write the summary")
}

/// A finding for each link or image of a built page that leads to no file of the site, or to no heading in that file.
fn broken_links(site: &Path, page: &str) -> Result<Vec<String>> {
    let html = read(&site.join(page))?;
    let starts = html.split("<a href=\"").skip(1).chain(html.split("<img src=\"").skip(1));
    let addresses = starts.filter_map(|rest| rest.split('"').next());
    let mut findings = Vec::new();
    for link in addresses.filter(|link| !link.contains(':')) {
        let (file, heading) = link.split_once('#').unwrap_or((link, ""));
        let file = if file.is_empty() { page.to_owned() } else { links::from(page, file) };
        let file = site.join(file);
        if !file.is_file() {
            findings.push(format!("{page}: the site has no file for {link}"));
        } else if !heading.is_empty() && !read(&file)?.contains(&format!(" id=\"{heading}\"")) {
            findings.push(format!("{page}: the site has no heading for {link}"));
        }
    }
    Ok(findings)
}

/// Copies the file at `path` below `from` to the same path below `to`.
fn copy(from: &Path, to: &Path, path: &str) -> Result<()> {
    let destination = to.join(path);
    fs::create_dir_all(destination.parent().unwrap_or(to))?;
    fs::copy(from.join(path), &destination).with_context(|| format!("could not copy {path}"))?;
    Ok(())
}

fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("could not read {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_links_from_the_root() {
        let summary = relative_to_root("[a](../README.md) [b](README.md) [c]()");
        assert_eq!(summary, "[a](README.md) [b](docs/README.md) [c]()");
    }

    #[test]
    fn unlisted_pages_and_broken_links_are_found() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        fs::create_dir_all(root.join("docs/a")).unwrap();
        for file in [SUMMARY, "docs/listed.md", "docs/a/new.md"] {
            fs::write(root.join(file), "").unwrap();
        }
        let findings = unlisted_pages(root, "docs", &["docs/listed.md"]).unwrap();
        assert_eq!(findings, ["docs/a/new.md is missing from docs/SUMMARY.md"]);

        let html = r##"<h1 id="top"><a href="#top"><a href="../docs/one.html#top">
            <a href="https://example.com"><a href="#end"><img src="lost.png">"##;
        fs::write(root.join("docs/one.html"), html).unwrap();
        let findings = broken_links(root, "docs/one.html").unwrap();
        assert_eq!(findings.len(), 2, "{findings:?}");
        assert!(findings[0].ends_with("#end") && findings[1].ends_with("lost.png"));
    }
}
