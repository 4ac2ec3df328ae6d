//! Prints lists that may be too long for memory, row by row. In JSON, each row is an object on a line of its own.

use kvorum_base::golang::{self, json::Object};

use super::output::{Format, Printer, Style, print_bytes};
use crate::command::Failure;
use crate::print::table;

/// The widths of a table's columns depend on all its rows, so a longer list is printed as several tables.
const TABLE_ROWS_MAX: usize = 1000;

/// A longer cell is cut, because it would widen every row of the table.
const CELL_CHARACTERS_MAX: usize = 200;

pub trait Row {
    const HEADERS: &[&str];

    /// The line in the simple format.
    fn line(&self, style: Style) -> String;

    fn cells(&self, style: Style) -> Vec<String>;

    fn json(&self) -> Object;
}

/// The rows that are not printed yet. [`Self::finish`] prints the last ones.
pub struct Listing<R> {
    printer: Printer,
    cells: Vec<Vec<String>>,
    rows: std::marker::PhantomData<R>,
}

impl<R: Row> Listing<R> {
    /// # Errors
    /// When the format is not simple, JSON or table.
    pub fn new(printer: Printer) -> Result<Self, Failure> {
        match printer.format {
            Format::Simple | Format::Json | Format::Table => {
                Ok(Self { printer, cells: Vec::new(), rows: std::marker::PhantomData })
            }
            Format::Fields | Format::Protobuf => Err(printer.format.unsupported()),
        }
    }

    /// # Errors
    /// When standard output is closed.
    pub fn push(&mut self, row: &R) -> Result<(), Failure> {
        let Printer { format, style } = self.printer;
        if format != Format::Table {
            let line = if format == Format::Json { row.json().finish() } else { row.line(style) };
            return print_bytes((line + "\n").as_bytes());
        }

        if self.cells.len() == TABLE_ROWS_MAX {
            print_bytes(table(R::HEADERS, &std::mem::take(&mut self.cells)).as_bytes())?;
        }
        self.cells.push(row.cells(style).into_iter().map(shortened).collect());
        Ok(())
    }

    /// # Errors
    /// When standard output is closed.
    pub fn finish(self) -> Result<(), Failure> {
        match self.printer.format {
            Format::Table => print_bytes(table(R::HEADERS, &self.cells).as_bytes()),
            _ => Ok(()),
        }
    }
}

fn shortened(cell: String) -> String {
    match cell.char_indices().nth(CELL_CHARACTERS_MAX) {
        Some((end, _)) => format!("{}…", &cell[..end]),
        None => cell,
    }
}

/// A key or value on one line. It is quoted, as `txn` reads it, unless it can be read as it is.
pub fn shown(bytes: &[u8], style: Style) -> String {
    if style.is_hex {
        let mut text = Vec::new();
        golang::append_hex_escaped(&mut text, bytes);
        return String::from_utf8(text).expect("the escapes are ASCII");
    }

    let is_plain = |text: &&str| {
        !text.is_empty() && !text.starts_with('"') && text.trim() == *text && golang::printable(text) == *text
    };
    std::str::from_utf8(bytes).ok().filter(is_plain).map_or_else(|| golang::quote(bytes), str::to_owned)
}
