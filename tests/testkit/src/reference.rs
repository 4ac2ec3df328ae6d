//! The reference pages of the book are generated from tables in the code. `cargo xtask codegen` writes them; a test
//! for each page, whose name ends with `reference_page`, fails if it is stale.

use std::fs;

/// With this variable, the tests write the pages.
const WRITE: &str = "KVORUM_WRITE_REFERENCE";

const FOLDER: &str = "docs/reference";

/// # Panics
/// If the committed page differs.
pub fn compare(name: &str, text: &str) {
    let root = crate::tools::workspace_root();
    let path = root.join(FOLDER).join(name);
    if std::env::var_os(WRITE).is_some() {
        fs::create_dir_all(root.join(FOLDER)).expect("a folder can be created");
        fs::write(&path, text).expect("the page can be written");
    }
    let is_fresh = fs::read_to_string(&path).is_ok_and(|committed| committed == text);
    assert!(is_fresh, "{} is stale: run `cargo xtask codegen`", path.display());
}

/// A table row. Nothing in the cells is taken for markup, except code in backticks.
pub fn row(cells: &[&str]) -> String {
    let escape = |cell: &&str| cell.replace('|', "\\|").replace('*', "\\*").replace('<', "&lt;").replace('_', "\\_");
    let is_code = |cell: &&str| cell.len() > 1 && cell.starts_with('`') && cell.ends_with('`');
    let cells: Vec<String> =
        cells.iter().map(|cell| if is_code(cell) { cell.replace('|', "\\|") } else { escape(cell) }).collect();
    format!("| {} |\n", cells.join(" | "))
}
