//! Reads the code that a crate has outside its tests, for the lints that search it. Test code is whatever has the
//! attribute `#[cfg(test)]`; the name of a file and the position in a file do not matter.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// The code of each module by its path in the crate, without tests, comments, and string or character literals.
pub type Modules = BTreeMap<Vec<String>, String>;

const TEST_ATTRIBUTES: [&str; 2] = ["#[cfg(test)]", "#[cfg(all(test,"];

/// Reads `lib.rs` and `main.rs` in the folder `src`, and follows their `mod` declarations.
pub fn read(src: &Path) -> Result<Modules, String> {
    let roots = ["lib.rs", "main.rs"].map(|name| (Vec::new(), src.join(name)));
    let mut unread: Vec<_> = roots.into_iter().filter(|(_, file)| file.exists()).collect();
    if unread.is_empty() {
        return Err(format!("{} has neither lib.rs nor main.rs", src.display()));
    }

    let mut modules = Modules::new();
    while let Some((module, file)) = unread.pop() {
        let text = fs::read_to_string(&file).map_err(|error| format!("{}: {error}", file.display()))?;
        let code = without_tests(&without_comments_and_literals(&text));
        for name in code.lines().filter_map(declared_module) {
            let child = [&module[..], &[name.to_owned()]].concat();
            let file = src.join(child.join("/")).with_extension("rs");
            unread.push((child, file));
        }
        modules.entry(module).or_default().push_str(&code);
    }
    Ok(modules)
}

fn declared_module(line: &str) -> Option<&str> {
    line.split_whitespace().skip_while(|word| *word != "mod").nth(1)?.strip_suffix(';')
}

fn without_tests(mut code: &str) -> String {
    let mut kept = String::new();
    while let Some(start) = TEST_ATTRIBUTES.iter().filter_map(|attribute| code.find(attribute)).min() {
        kept.push_str(&code[..start]);
        code = after_item(&code[start..]);
    }
    kept + code
}

/// Skips one item, statement or field, as rustfmt lays it out.
fn after_item(code: &str) -> &str {
    let mut depth = 0;
    let mut has_bounds = false;
    for (position, letter) in code.char_indices() {
        let rest = &code[position + letter.len_utf8()..];
        match (letter, depth) {
            (';', 0) | ('}', 1) | (')' | ']' | '}', 0) => return rest,
            (',', 0) if rest.starts_with('\n') && !has_bounds => return rest,
            ('\n', 0) => has_bounds |= rest.trim_start().starts_with("where\n"),
            ('(' | '[' | '{', _) => depth += 1,
            (')' | ']' | '}', _) => depth -= 1,
            _ => {}
        }
    }
    ""
}

fn without_comments_and_literals(mut text: &str) -> String {
    let mut code = String::new();
    while let Some(letter) = text.chars().next() {
        let rest = &text[letter.len_utf8()..];
        text = after_comment_or_literal(letter, rest).unwrap_or_else(|| {
            code.push(letter);
            rest
        });
    }
    code
}

/// Skips the `rest` of a comment or literal. Returns `None` if none begins with the letter `first`.
fn after_comment_or_literal(first: char, rest: &str) -> Option<&str> {
    match first {
        '/' if rest.starts_with('/') => Some(rest.trim_start_matches(|letter| letter != '\n')),
        '/' if rest.starts_with('*') => Some(rest.split_once("*/")?.1),
        'r' => {
            let quoted = rest.trim_start_matches('#');
            let hashes = &rest[..rest.len() - quoted.len()];
            Some(quoted.strip_prefix('"')?.split_once(&format!("\"{hashes}"))?.1)
        }
        // A lifetime has no closing quote.
        '\'' if !rest.starts_with('\\') && rest.chars().nth(1) != Some('\'') => None,
        '\'' | '"' => {
            let mut letters = rest.chars();
            while let Some(letter) = letters.next().filter(|letter| *letter != first) {
                if letter == '\\' {
                    letters.next();
                }
            }
            Some(letters.as_str())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tests_comments_and_literals_are_left_out() {
        for text in [
            "#[cfg(test)]\nmod gone;\nkept",
            "#[cfg(all(test, unix))]\n#[allow(gone)]\nmod tests { fn f() { \"}\"; '}'; } gone }\nkept",
            "struct S {\n#[cfg(test)]\nfield: Map<u8, gone>,\nkept: u8,\n}",
            "#[cfg(test)]\nfn f<T>(_: [T; 1])\nwhere\nT: Copy,\n{ gone }\nkept",
            "#[cfg(not(test))]\nfn kept() {}",
            "// #[cfg(test)] gone\n/* gone */ kept",
            r##"f("http://gone \" gone \\", r#"a " gone"#, r"\", '"', '\'', kept)"##,
            "fn f<'a>(kept: &'a u8) {}",
        ] {
            let code = without_tests(&without_comments_and_literals(text));
            assert!(code.contains("kept") && !code.contains("gone"), "{text}\nbecame\n{code}");
        }
    }
}
