//! The book in `docs`: its table of contents lists every page, and every link in the repository's pages leads
//! somewhere. Needs no mdbook. `tests/interop/tests/suite/book` runs the commands that the pages show.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Component, Path, PathBuf};

const BOOK: &str = "docs";
const CONTENTS: &str = "docs/SUMMARY.md";
const INCLUDE: &str = "{{#include ";

/// Pages by their path in the repository.
pub type Pages = BTreeMap<PathBuf, String>;

pub fn check(root: &Path) -> Result<(), String> {
    let pages = pages(root)?;
    let exists = |path: &Path| root.join(path).exists();
    let mut errors = contents(&pages);
    for (path, text) in &pages {
        errors.extend(links(path, text, &pages, &exists));
    }
    if errors.is_empty() { Ok(()) } else { Err(errors.join("\n")) }
}

/// All Markdown pages of the repository.
pub fn pages(root: &Path) -> Result<Pages, String> {
    let mut pages = Pages::new();
    read_pages(root, Path::new(""), &mut pages)?;
    Ok(pages)
}

fn read_pages(root: &Path, folder: &Path, pages: &mut Pages) -> Result<(), String> {
    let failed = |error: std::io::Error| format!("{}: {error}", folder.display());
    for entry in fs::read_dir(root.join(folder)).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = folder.join(&name);
        if entry.file_type().map_err(failed)?.is_dir() {
            if !name.starts_with('.') && name != "target" && name != "node_modules" {
                read_pages(root, &path, pages)?;
            }
        } else if name.ends_with(".md") {
            let text = fs::read_to_string(root.join(&path)).map_err(|error| format!("{}: {error}", path.display()))?;
            pages.insert(path, text);
        }
    }
    Ok(())
}

/// Each page of the book must be in the table of contents once.
fn contents(pages: &Pages) -> Vec<String> {
    let Some(list) = pages.get(Path::new(CONTENTS)) else { return vec![format!("{CONTENTS} is missing")] };
    let listed: Vec<PathBuf> = targets(list).iter().map(|target| resolve(Path::new(CONTENTS), target)).collect();
    let in_book = pages.keys().filter(|path| path.starts_with(BOOK) && *path != Path::new(CONTENTS));
    let times = |page: &Path| listed.iter().filter(|listed| *listed == page).count();
    in_book
        .filter(|page| times(page) != 1)
        .map(|page| format!("{CONTENTS} lists {} {} times", page.display(), times(page)))
        .collect()
}

/// Describes what is wrong with the links of one page.
fn links(path: &Path, text: &str, pages: &Pages, exists: &dyn Fn(&Path) -> bool) -> Vec<String> {
    let mut errors = Vec::new();
    let mut report = |target: &str, what: &str| errors.push(format!("{}: {target} {what}", path.display()));
    for target in targets(text) {
        if target.contains("://") || target.starts_with("mailto:") {
            continue;
        }
        let (file, anchor) = target.split_once('#').unwrap_or((&target, ""));
        let file = if file.is_empty() { path.to_owned() } else { resolve(path, file) };
        if !exists(&file) {
            report(&target, "does not exist");
        } else if !anchor.is_empty()
            && !pages.get(&file).is_some_and(|page| anchors(page).iter().any(|at| at == anchor))
        {
            report(&target, "names no heading of that page");
        }
    }
    for included in text.split(INCLUDE).skip(1).filter_map(|rest| rest.split("}}").next()) {
        // After a colon follow the lines to include.
        let file = included.split(':').next().unwrap_or_default();
        if path.starts_with(BOOK) && !exists(&resolve(path, file)) {
            report(file, "does not exist");
        }
    }
    errors
}

/// The path to which a relative link on a page leads.
fn resolve(page: &Path, target: &str) -> PathBuf {
    let mut path = page.parent().unwrap_or(Path::new("")).to_owned();
    for part in Path::new(target).components() {
        match part {
            Component::ParentDir => drop(path.pop()),
            Component::Normal(name) => path.push(name),
            _ => {}
        }
    }
    path
}

/// The lines outside of code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut in_code = false;
    text.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        in_code ^= is_fence;
        !in_code && !is_fence
    })
}

/// The targets of all links and pictures.
fn targets(text: &str) -> Vec<String> {
    let prose: Vec<&str> = prose(text).collect();
    let prose = prose.join("\n");
    // Every second part is in backticks. The text of a link may be, too, so only whole links in backticks are skipped.
    let parts = prose.split('`').enumerate().map(|(number, part)| if number % 2 == 0 { part } else { "code" });
    let plain: String = parts.collect();
    let rests = plain.split("](").skip(1);
    rests.filter_map(|rest| rest.split_once(')')).map(|(target, _)| target.to_owned()).collect()
}

/// The anchors of all headings, as GitHub and mdbook make them.
fn anchors(text: &str) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    for heading in prose(text).filter(|line| line.starts_with('#')) {
        let title = heading.trim_start_matches('#').trim().to_lowercase();
        let is_kept = |letter: &char| letter.is_alphanumeric() || matches!(letter, '-' | '_' | ' ');
        let anchor: String =
            title.chars().filter(is_kept).map(|letter| if letter == ' ' { '-' } else { letter }).collect();
        let repeated = found.iter().filter(|other| **other == anchor).count();
        found.push(if repeated == 0 { anchor } else { format!("{anchor}-{repeated}") });
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(page: &str) -> Vec<String> {
        let other = "# Two\n## Alarms: `NOSPACE`, and more\n```\n# no heading\n```\n".to_owned();
        let pages: Pages = [("docs/one.md".into(), page.to_owned()), ("docs/two.md".into(), other)].into();
        let exists = |path: &Path| pages.contains_key(path) || path == Path::new("README.md");
        links(Path::new("docs/one.md"), page, &pages, &exists)
    }

    #[test]
    fn dead_links_are_found() {
        let good =
            "[a](two.md) [`b`](two.md#alarms-nospace-and-more) [c](https://etcd.io/x) `[d](e)`\n```\n[f](g)\n```\n";
        assert_eq!(check(good), Vec::<String>::new());
        for bad in ["three.md", "two.md#no-heading", "#none", "../README.md#none"] {
            assert_eq!(check(&format!("[a]({bad})")).len(), 1, "{bad}");
        }
        assert_eq!(check("{{#include ../none.rs:main}}").len(), 1);
    }

    #[test]
    fn every_page_is_listed_once() {
        let pages = |list: &str| -> Pages {
            [(CONTENTS.into(), list.to_owned()), ("docs/a/b.md".into(), String::new())].into()
        };
        assert_eq!(contents(&pages("- [B](a/b.md)")), Vec::<String>::new());
        assert_eq!(contents(&pages("")).len(), 1);
        assert_eq!(contents(&pages("- [B](a/b.md)\n- [B](a/b.md)")).len(), 1);
    }
}
