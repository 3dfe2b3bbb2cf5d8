//! Checks that links lead somewhere: the relative links of Markdown files, and the pages of the
//! manual that other files name, each with its anchor.
//!
//! Why it exists: a page that is moved or a heading that is reworded breaks links in other files,
//! and alerts and error messages send operators to these pages.

use std::collections::BTreeMap;

use super::{files, root};

/// The text files of the repository, by their paths.
type Texts<'a> = BTreeMap<&'a str, &'a str>;

/// Returns the broken links of all texts. `exists` knows the other files and the directories.
fn broken_links(texts: &Texts<'_>, exists: impl Fn(&str) -> bool) -> Vec<String> {
    let mut broken = Vec::new();
    for (path, text) in texts {
        let is_page = path.ends_with(".md");
        for link in if is_page { links(text) } else { named_pages(text) } {
            let (file, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let target = if is_page { resolved(path, file) } else { Some(file.to_owned()) };
            let problem = match target.as_deref().map(|target| (target, texts.get(target))) {
                None => "leaves the repository",
                Some((target, None)) if !exists(target) => "leads to no file",
                Some((target, Some(page))) if target.ends_with(".md") && !has(page, anchor) => {
                    "leads to no heading"
                }
                Some(_) => continue,
            };
            broken.push(format!("{path}: {link} {problem}"));
        }
    }
    broken
}

/// Returns the lines of a page that are outside of blocks of code.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    page.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

/// Returns the targets of the relative links and images of a page.
fn links(page: &str) -> Vec<String> {
    let mut targets = Vec::new();
    for line in prose(page) {
        let line: String = line.split('`').step_by(2).collect();
        for (before, end) in [("](", ')'), (" src=\"", '"'), (" href=\"", '"')] {
            let rests = line.split(before).skip(1);
            targets
                .extend(rests.filter_map(|rest| rest.split([end, ' ']).next()).map(String::from));
        }
        let definition = line.strip_prefix('[').and_then(|line| line.split_once("]: "));
        targets.extend(definition.and_then(|(_, rest)| rest.split(' ').next()).map(String::from));
    }
    targets.retain(|target| !target.contains(':'));
    targets
}

/// Returns the pages of the manual that a source file names, except in URLs.
fn named_pages(text: &str) -> Vec<String> {
    text.lines()
        .filter(|line| line.contains('/') && line.contains("docs/"))
        .flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && !"-_./#:".contains(c)))
        .filter(|word| !word.contains("://"))
        .filter_map(|word| word.get(word.find("docs/")?..))
        .map(|page| page.split(':').next().unwrap_or(page).trim_end_matches('.'))
        .filter(|page| page.ends_with(".md") || page.contains(".md#"))
        .map(String::from)
        .collect()
}

/// Returns the path from the root of a link's file, if it is inside the repository.
fn resolved(page: &str, file: &str) -> Option<String> {
    let mut parts: Vec<&str> = page.split('/').collect();
    if !file.is_empty() {
        parts.pop();
    }
    for part in file.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()?),
            _ => parts.push(part),
        }
    }
    Some(parts.join("/"))
}

/// Returns whether a page has an anchor, as GitHub derives them from the headings.
fn has(page: &str, anchor: &str) -> bool {
    let mut counts = BTreeMap::new();
    let headings = prose(page).filter(|line| line.starts_with('#'));
    let mut anchors = headings.map(|heading| {
        let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        let name = title.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "");
        let earlier = counts.entry(name.clone()).and_modify(|count| *count += 1).or_insert(0);
        if *earlier == 0 { name } else { format!("{name}-{earlier}") }
    });
    anchor.is_empty() || anchors.any(|name| name == anchor)
}

#[test]
fn every_link_leads_to_a_file_and_heading() {
    let files = files();
    // The tests of the rules name pages that do not exist.
    let checked = files.iter().filter(|(path, _)| !path.starts_with("tests/tidy/"));
    let texts: Texts<'_> = checked.map(|(path, text)| (path.as_str(), text.as_str())).collect();
    assert!(texts.get("README.md").is_some_and(|page| !links(page).is_empty()));
    let broken = broken_links(&texts, |path| root().join(path).exists());
    assert!(broken.is_empty(), "{} broken links:\n{}", broken.len(), broken.join("\n"));
}

#[test]
fn a_broken_link_is_caught() {
    let page = "# A\n## `kv`: keys, values\n```sh\n# comment\n```\n## Again\n## Again\n";
    let broken = |path, text| {
        let texts = Texts::from([("docs/a.md", page), (path, text)]);
        broken_links(&texts, |path| path == "docs/images/a.png").concat()
    };
    for (path, text, problem) in [
        ("docs/b.md", "[a](c.md)", "no file"),
        ("docs/b.md", "[`a`](docs/a.md)", "no file"),
        ("docs/b.md", "![a](images/b.png)", "no file"),
        ("docs/b.md", "<img src=\"images/b.png\">", "no file"),
        ("docs/b.md", "[a]: c.md", "no file"),
        ("docs/b.md", "[a](../../a.md)", "leaves the repository"),
        ("docs/b.md", "[a](a.md) and [b](a.md#comment)", "no heading"),
        ("docs/b.md", "[a](a.md#again-2)", "no heading"),
        ("docs/b.md", "# B\n[a](#a)", "no heading"),
        ("src/a.rs", "//! See `docs/c.md`.", "no file"),
        ("src/a.rs", "include_str!(\"../../docs/c.md\")", "no file"),
        ("src/a.yaml", "runbook: docs/a.md#b", "no heading"),
    ] {
        assert!(broken(path, text).contains(problem), "{path}: {text}");
    }
    for (path, text) in [
        ("docs/b.md", "# B\n[a](a.md#kv-keys-values), [b](#b), [c](./a.md#again-1 \"title\")"),
        ("README.md", "![a](docs/images/a.png) [b](https://example.com/c.md)"),
        ("docs/b.md", "`[a](c.md)`\n```\n[a](c.md)\n```"),
        ("src/a.rs", "// docs/a.md#again. Also docs/a.md: and https://example.com/docs/c.md"),
    ] {
        assert_eq!(broken(path, text), "", "{path}: {text}");
    }
}
