//! Standard output, small files, and tables formatted as etcd's tools print them.

use std::io::Write as _;
use std::path::Path;

use crate::command::{EXIT_IO, Failure};

/// Writes to standard output and flushes it.
///
/// # Errors
/// When standard output is closed; the failure has no message.
pub fn print_bytes(bytes: &[u8]) -> Result<(), Failure> {
    let mut output = std::io::stdout().lock();
    output.write_all(bytes).and_then(|()| output.flush()).map_err(|_| Failure::silent(EXIT_IO))
}

/// Replaces a file in one step. Only its owner may read it.
///
/// # Errors
/// Those of the file system; an existing file is then unchanged.
pub fn write_private_file(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut file = tempfile::NamedTempFile::new_in(folder)?;
    file.write_all(bytes)?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    Ok(())
}

/// A table for `-w table`: headers centred, in capitals and with spaces for underscores; cells right-aligned.
pub fn table(headers: &[&str], rows: &[Vec<String>]) -> String {
    let width = |column: usize| {
        let cells = rows.iter().map(|row| row[column].chars().count());
        cells.chain([headers[column].chars().count()]).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..headers.len()).map(width).collect();
    let border = |left: &str, middle: &str, right: &str| {
        let lines: Vec<String> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
        format!("{left}{}{right}\n", lines.join(middle))
    };
    let headers: Vec<String> = headers
        .iter()
        .zip(&widths)
        .map(|(cell, width)| format!(" {:^width$} ", cell.to_uppercase().replace('_', " ")))
        .collect();
    let mut text = border("┌", "┬", "┐") + &format!("│{}│\n", headers.join("│"));
    if !rows.is_empty() {
        text += &border("├", "┼", "┤");
    }
    for row in rows {
        let cells: Vec<String> = row.iter().zip(&widths).map(|(cell, width)| format!(" {cell:>width$} ")).collect();
        text += &format!("│{}│\n", cells.join("│"));
    }
    text + &border("└", "┴", "┘")
}

/// Columns without lines around them, for people: the first is left-aligned, the others right-aligned.
pub fn columns(headers: &[&str], rows: &[Vec<String>]) -> Vec<String> {
    let headers: Vec<String> = headers.iter().map(|&header| header.to_owned()).collect();
    let all = || std::iter::once(&headers).chain(rows);
    let widths: Vec<usize> =
        (0..headers.len()).map(|column| all().map(|row| row[column].chars().count()).max().unwrap_or(0)).collect();
    let line = |row: &Vec<String>| {
        let cells = row.iter().zip(&widths).enumerate().map(|(column, (cell, width))| match column {
            0 => format!("{cell:<width$}"),
            _ => format!("{cell:>width$}"),
        });
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    all().map(line).collect()
}

/// Asks a question, and blocks until standard input has the answer. Anything but yes means no.
pub fn is_confirmed(question: &str) -> bool {
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    let read = std::io::stdin().read_line(&mut answer);
    if !answer.ends_with('\n') {
        eprintln!();
    }
    read.is_ok() && ["y", "yes"].iter().any(|yes| answer.trim().eq_ignore_ascii_case(yes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_columns_fit_their_cells() {
        let text = table(&["a", "long head"], &[vec!["1234".to_owned(), "x".to_owned()]]);
        let expected = "\
┌──────┬───────────┐
│  A   │ LONG HEAD │
├──────┼───────────┤
│ 1234 │         x │
└──────┴───────────┘
";
        assert_eq!(text, expected);
    }
}
