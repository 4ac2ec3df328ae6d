//! README.md, some pages of the book and their Chinese translations must match: the same heading levels, code, links,
//! and figures in every row of every table. Whether their sentences say the same is for readers to judge.
//!
//! What pages repeat must equal its source: the headline figures, and the programs that they show.

use std::fs;
use std::path::Path;

use crate::book;
use crate::pictures::MEASURED;

const ENGLISH: &str = "README.md";

/// Each page, and its translation.
const PAGES: [(&str, &str); 3] = [
    (ENGLISH, "README.zh-CN.md"),
    ("docs/start.md", "docs/zh/start.md"),
    ("docs/migration.md", "docs/zh/migration.md"),
];

/// The program shown in the client's README. It is built with the other examples.
const PROGRAM: &str = "client/examples/readme.rs";
const CLIENT: &str = "client/README.md";

/// Begins the line before a block of code that is a copy of a program. The program's path follows.
const COPY: &str = "<!-- test: copy of ";

/// The measured columns that the READMEs may show, each with the unit that follows its figures there.
const UNITS: [(&str, &str); 4] = [("per second", " puts/s"), ("p99 ms", " ms"), ("peak MB", " MB"), ("median s", " s")];

/// Fails with the first difference.
pub fn check(root: &Path) -> Result<(), String> {
    let read = |name: &str| read(root, name);
    for (english, chinese) in PAGES {
        compare((english, &read(english)?), (chinese, &read(chinese)?))
            .map_err(|error| format!("{english} and {chinese} differ: {error}"))?;
    }
    let readme = read(ENGLISH)?;
    if with_headlines(&readme, &read(MEASURED)?)? != readme {
        return Err(format!("{ENGLISH} has other figures than {MEASURED}: run `cargo xtask pictures`"));
    }
    if !read(CLIENT)?.contains(&format!("```rust\n{}```", without_heading(&read(PROGRAM)?))) {
        return Err(format!("{PROGRAM} is not the program in {CLIENT}"));
    }
    for (path, page) in book::pages(root)? {
        check_copies(&page, read).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    Ok(())
}

/// Compares each block that is marked as a copy with its program.
fn check_copies(page: &str, read: impl Fn(&str) -> Result<String, String>) -> Result<(), String> {
    for marked in page.split(&format!("\n{COPY}")).skip(1) {
        let (path, block) = marked.split_once(" -->\n```").ok_or("a block of code must follow the mark of a copy")?;
        let code = block.split_once('\n').and_then(|(_, rest)| rest.split("```").next());
        if code != Some(without_heading(&read(path)?)) {
            return Err(format!("the copy of {path} differs from that file"));
        }
    }
    Ok(())
}

/// Pages leave out the comment at the top of a program.
fn without_heading(program: &str) -> &str {
    let heading = program.split_inclusive('\n').take_while(|line| line.starts_with("//") || *line == "\n");
    &program[heading.map(str::len).sum()..]
}

/// Copies the headline figures into both READMEs.
pub fn write(root: &Path) -> Result<(), String> {
    let (english, chinese) = PAGES[0];
    [english, chinese].into_iter().try_for_each(|name| {
        let readme = with_headlines(&read(root, name)?, &read(root, MEASURED)?)?;
        fs::write(root.join(name), readme).map_err(|error| format!("{name}: {error}"))
    })
}

fn read(root: &Path, name: &str) -> Result<String, String> {
    fs::read_to_string(root.join(name)).map_err(|error| format!("{name}: {error}"))
}

/// Fills the last two cells of each row with etcd's figure and Kvorum's. A comment before them names the source,
/// `<!-- CASE: COLUMN -->`, or `<!-- CASE 2: COLUMN -->` for the second row of a case.
fn with_headlines(readme: &str, measured: &str) -> Result<String, String> {
    let updated = |line: &str| {
        let (labels, _) = line.split_once(" -->")?;
        let cells = headline(measured, labels.split_once("<!-- ")?.1)?;
        Some(format!("{labels} --> | {cells} |\n"))
    };
    let line = |line: &str| {
        let has_figure = UNITS.iter().any(|(_, unit)| line.contains(&format!("{unit} |")));
        let is_speed_row = line.starts_with('|') && (line.contains("<!--") || has_figure);
        if !is_speed_row {
            return Ok(line.to_owned());
        }
        updated(line).ok_or_else(|| {
            format!("this row needs a comment <!-- CASE: COLUMN --> that names a cell of {MEASURED}: {line}")
        })
    };
    readme.split_inclusive('\n').map(line).collect()
}

/// The figures of etcd and Kvorum from a measured cell such as `75 → 16 (0.21x)`.
fn headline(measured: &str, source: &str) -> Option<String> {
    let (row, column) = source.split_once(": ")?;
    let (case, number) = row.split_once(' ').unwrap_or((row, "1"));
    let (_, unit) = UNITS.iter().find(|(title, _)| *title == column)?;

    let first_cell = format!("| `{case}` |");
    let (start, _) = measured.match_indices(&first_cell).nth(number.parse::<usize>().ok()?.checked_sub(1)?)?;
    let titles = measured[..start].lines().rfind(|line| line.starts_with("| case |"))?;
    let position = titles.split('|').position(|title| title.trim() == column)?;
    let cell = measured[start..].lines().next()?.split('|').nth(position)?;

    let (etcd, kvorum) = cell.split('(').next()?.trim().split_once(" → ")?;
    Some(format!("{etcd}{unit} | {kvorum}{unit}"))
}

/// Compares two pages, given by path and text.
fn compare((path, english): (&str, &str), (translated, chinese): (&str, &str)) -> Result<(), String> {
    let english = Page::read(english);
    let chinese = Page::read(chinese);
    same("the levels of headings", &english.headings, &chinese.headings)?;
    same("blocks of code", &english.blocks, &chinese.blocks)?;
    same("rows of tables, by their figures", &english.rows, &chinese.rows)?;
    same("words in code", &english.words, &chinese.words)?;
    // Each page links to the other. A translation may be in another folder, and link to other translations.
    let to = |page: &Page, other: &str| page.links.iter().any(|link| other.ends_with(link.trim_start_matches("../")));
    if !to(&english, translated) || !to(&chinese, path) {
        return Err("they do not link to each other".to_owned());
    }
    let names = |page: &Page| -> Vec<String> {
        let names = page.links.iter().map(|link| link.rsplit('/').next().unwrap_or_default().to_owned());
        let mut names: Vec<String> =
            names.filter(|name| !path.ends_with(name) && !translated.ends_with(name)).collect();
        names.sort();
        names
    };
    same("links", &names(&english), &names(&chinese))
}

fn same(what: &str, english: &[String], chinese: &[String]) -> Result<(), String> {
    for place in 0..english.len().max(chinese.len()) {
        let one = english.get(place);
        let other = chinese.get(place);
        if one != other {
            let shown = |text: Option<&String>| text.map_or("nothing".to_owned(), |text| format!("{text:?}"));
            let number = place + 1;
            return Err(format!("{what}: number {number} is {} and {}", shown(one), shown(other)));
        }
    }
    Ok(())
}

/// The parts of a page that do not depend on its language.
#[derive(Default)]
struct Page {
    headings: Vec<String>,
    blocks: Vec<String>,
    /// The figures of each row, sorted: another language may order them differently.
    rows: Vec<String>,
    /// Text in backticks, sorted.
    words: Vec<String>,
    /// Link targets, sorted.
    links: Vec<String>,
}

impl Page {
    fn read(text: &str) -> Page {
        let mut page = Page::default();
        let mut block: Option<String> = None;
        let mut prose = String::new();
        for line in text.lines() {
            let line = line.trim_start();
            if line.starts_with("```") {
                match block.take() {
                    Some(block) => page.blocks.push(block),
                    None => block = Some(format!("{line}\n")),
                }
                continue;
            }
            if let Some(block) = &mut block {
                block.push_str(line);
                block.push('\n');
                continue;
            }
            if line.starts_with('#') {
                page.headings.push(line.chars().take_while(|&letter| letter == '#').collect());
            }
            if line.starts_with('|') {
                page.rows.push(figures(line));
            }
            prose.push_str(line);
            prose.push('\n');
        }
        page.words = prose.split('`').skip(1).step_by(2).map(|word| word.replace('\n', " ")).collect();
        page.links =
            prose.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(to, _)| to.to_owned()).collect();
        page.words.sort();
        page.links.sort();
        page
    }
}

/// The numbers of a line, sorted.
fn figures(line: &str) -> String {
    let is_part = |letter: char| letter.is_ascii_digit() || letter == ',' || letter == '.';
    let numbers = line.split(|letter: char| !is_part(letter)).map(|number| number.trim_matches([',', '.']));
    let mut numbers: Vec<&str> = numbers.filter(|number| !number.is_empty()).collect();
    numbers.sort_unstable();
    numbers.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENGLISH_PAGE: &str = "# A [twin](README.zh-CN.md)\n`x` and `y`\n```\ncode\n```\n| 10 x 50 | 1,000 → 2.5 |\n";
    const CHINESE_PAGE: &str = "# 甲 [twin](README.md)\n`y`、`x`\n```\ncode\n```\n| 50 × 10 | 1,000 → 2.5 |\n";

    #[test]
    fn headline_figures_must_be_measured_ones() {
        let measured = "| case | load | p99 ms | peak MB |\n| `put` | puts | 1 → 2 (2x) | 3 → 4 (1.3x) |\n\
                        \n| case | load | peak MB |\n| `put` | more | 5 → 6 |\n";
        let readme = "| a | one <!-- put: peak MB --> | 3 MB | 4 MB |\n\
                      | two <!-- put 2: peak MB --> | 5 MB | 6 MB |\n";
        assert_eq!(with_headlines(&readme.replace(['4', '5'], "9"), measured).as_deref(), Ok(readme));
        for source in ["range: p99 ms", "put 3: p99 ms", "put 0: p99 ms", "put 2: p99 ms", "put"] {
            assert!(with_headlines(&format!("| <!-- {source} --> | 1 ms | 2 ms |\n"), measured).is_err(), "{source}");
        }
        assert!(with_headlines("| no source | 1 ms | 2 ms |\n", measured).is_err());
    }

    #[test]
    fn a_copy_must_equal_its_program() {
        let read = |_: &str| Ok("//! A heading.\n\none\n// two\n".to_owned());
        let page = |code: &str| format!("# Page\n{COPY}a.rs -->\n```rust\n{code}```\n");
        assert_eq!(check_copies(&page("one\n// two\n"), read), Ok(()));
        for code in ["one\n", "one\n// two\nthree\n", "uno\n// two\n"] {
            assert!(check_copies(&page(code), read).is_err(), "{code}");
        }
        assert!(check_copies(&format!("# Page\n{COPY}a.rs -->\nText.\n"), read).is_err());
    }

    #[test]
    fn differences_are_found() {
        let compare = |english: &str, chinese: &str| compare(("README.md", english), ("README.zh-CN.md", chinese));
        assert_eq!(compare(ENGLISH_PAGE, CHINESE_PAGE), Ok(()));
        for (from, to) in [("# 甲", "## 甲"), ("code", "koda"), ("2.5", "2.6"), ("`x`", "`z`"), ("README.md", "x.md")]
        {
            assert!(compare(ENGLISH_PAGE, &CHINESE_PAGE.replace(from, to)).is_err(), "{from}");
        }
        assert!(compare(ENGLISH_PAGE, &format!("{CHINESE_PAGE}| 1 |\n")).is_err());
    }
}
