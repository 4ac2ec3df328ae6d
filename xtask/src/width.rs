//! Refuses long lines of Rust. rustfmt wraps code, but not comments, strings or the arguments of many macros.

use std::fs;
use std::path::Path;

/// The same as `max_width` in `rustfmt.toml`.
const CHARACTERS_MAX: usize = 120;

/// Generated code, and programs that were written for a release and must not change.
const EXEMPT_FOLDERS: [&str; 2] = ["crates/api/src/generated", "tests/promises"];

/// Fails with a list of all lines that are too long.
pub fn check(root: &Path) -> Result<(), String> {
    let mut places = Vec::new();
    find_in_folder(root, Path::new(""), &mut places)?;
    if places.is_empty() {
        return Ok(());
    }
    places.sort();
    Err(format!("wrap these lines at {CHARACTERS_MAX} characters:\n{}", places.join("\n")))
}

/// Adds `path:line` for each long line below `folder`, which is relative to `root`.
fn find_in_folder(root: &Path, folder: &Path, places: &mut Vec<String>) -> Result<(), String> {
    let failed = |path: &Path, error: std::io::Error| format!("{}: {error}", path.display());
    for entry in fs::read_dir(root.join(folder)).map_err(|error| failed(folder, error))? {
        let entry = entry.map_err(|error| failed(folder, error))?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = folder.join(&name);
        if name.starts_with('.') || name == "target" || EXEMPT_FOLDERS.iter().any(|exempt| path == Path::new(exempt)) {
            continue;
        }

        if entry.file_type().map_err(|error| failed(&path, error))?.is_dir() {
            find_in_folder(root, &path, places)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let code = fs::read_to_string(entry.path()).map_err(|error| failed(&path, error))?;
            places.extend(long_lines(&code).iter().map(|number| format!("{}:{number}", path.display())));
        }
    }
    Ok(())
}

/// The numbers of the lines that are too long, from 1. Table rows in comments and lines with a part of a raw string
/// cannot be wrapped, and are left out.
fn long_lines(code: &str) -> Vec<usize> {
    let mut numbers = Vec::new();
    let mut raw_end = None;
    for (number, line) in (1..).zip(code.lines()) {
        let is_exempt = match line.trim_start().strip_prefix("//") {
            Some(comment) if raw_end.is_none() => comment.trim_start_matches(['/', '!', ' ']).starts_with('|'),
            _ => has_raw_string(line, &mut raw_end),
        };
        if !is_exempt && line.chars().count() > CHARACTERS_MAX {
            numbers.push(number);
        }
    }
    numbers
}

/// Whether a part of the line is in a raw string. `raw_end` is the closing delimiter of the raw string that is open
/// before the line, and then of the raw string that is open after it.
fn has_raw_string(mut line: &str, raw_end: &mut Option<String>) -> bool {
    let mut found = false;
    loop {
        if let Some(end) = raw_end {
            let Some((_, rest)) = line.split_once(end.as_str()) else { return true };
            line = rest;
            found = true;
            *raw_end = None;
        }

        let Some((before, rest)) = line.split_once('"') else { return found };
        let prefix = before.trim_end_matches('#');
        let word = prefix.rsplit([' ', '(', '[', '{', '&']).next().unwrap_or_default();
        if word == "r" || word == "br" {
            *raw_end = Some(format!("\"{}", &before[prefix.len()..]));
            line = rest;
        } else {
            // Skip an ordinary string, whose last word may be `r` too.
            line = rest.split_once('"').map_or("", |(_, after)| after);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_table_rows_and_raw_strings_may_be_long() {
        let cases: [(&str, &[usize]); 8] = [
            ("FULL", &[]),
            ("a\nFULL;", &[2]),
            ("// FULL", &[1]),
            ("    //! | FULL |", &[]),
            ("f(r\"FULL\");\nFULL;", &[2]),
            ("f(br#\"a\"\nFULL;\n\"#);\nFULL;", &[4]),
            ("f(\"r\", \"ls -l r\", FULL);", &[1]),
            ("// r\"\nFULL;", &[2]),
        ];
        for (code, expected) in cases {
            assert_eq!(long_lines(&code.replace("FULL", &"ä".repeat(CHARACTERS_MAX))), expected, "{code}");
        }
    }
}
