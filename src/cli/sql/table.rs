//! Prints results as tables or as JSON Lines, while their rows arrive.

use std::fmt::Write as _;

use ottla_console::ksql::{self, Block, Column};
use serde_json::{Value, json, value::RawValue};

use crate::common::{
    failure::Failure,
    output::{Out, printable},
};

/// The text that a query with an end collects before it prints, so that its columns align.
const PENDING_BYTES: usize = 1 << 20;
/// A longer value is printed in full, but does not widen its column.
const COLUMN_CHARS: usize = 80;
const NUMERIC_TYPES: [&str; 4] = ["INT", "BIGINT", "DOUBLE", "DECIMAL"];

/// Prints the result of a statement that returns no rows.
pub(super) fn print_entity(entity: &Value, out: &mut Out) -> Result<(), Failure> {
    if out.is_json() {
        return out.write(|writer| writeln!(writer, "{entity}"));
    }
    for (index, block) in ksql::blocks(entity).into_iter().enumerate() {
        if index > 0 {
            out.note("")?;
        }
        match block {
            Block::Text(text) => out.text(&Vec::from_iter(text.lines().map(printable)).join("\n")),
            Block::Table { columns, rows } => out.rows(&rows, &columns, Clone::clone),
        }?;
    }
    Ok(())
}

/// The rows of one query.
#[derive(Debug, Default)]
pub(super) struct Rows {
    is_json: bool,
    columns: Vec<Column>,
    /// Empty until the header is printed.
    widths: Vec<usize>,
    /// The cells of the table's unprinted rows.
    cells: Vec<Vec<String>>,
    /// Unprinted lines that need no alignment.
    lines: String,
    pending_bytes: usize,
    count: u64,
}

impl Rows {
    pub(super) fn new(is_json: bool) -> Self {
        Self { is_json, ..Self::default() }
    }

    pub(super) fn start(&mut self, columns: Vec<Column>) {
        self.columns = columns;
    }

    pub(super) fn push(&mut self, values: &[Box<RawValue>], is_deleted: bool) {
        self.count += 1;
        self.pending_bytes += values.iter().map(|value| value.get().len() + 32).sum::<usize>() + 1;
        if self.is_json {
            let members = self.columns.iter().zip(values);
            let members = members.map(|(column, value)| format!("{}:{value}", json!(column.name)));
            let members = members.chain(is_deleted.then(|| r#""@deleted":true"#.to_owned()));
            self.lines += &format!("{{{}}}\n", Vec::from_iter(members).join(","));
            return;
        }
        let null = if is_deleted { "<TOMBSTONE>" } else { "NULL" };
        let cell = |value| ksql::text(value).map_or_else(|| null.to_owned(), |it| printable(&it));
        self.cells.push(values.iter().map(|value| cell(value)).collect());
    }

    pub(super) fn push_line(&mut self, line: &str) {
        let line = if self.is_json { json!({ "line": line }).to_string() } else { printable(line) };
        self.lines.extend([line.as_str(), "\n"]);
    }

    pub(super) const fn is_full(&self) -> bool {
        self.pending_bytes >= PENDING_BYTES
    }

    pub(super) fn flush(&mut self, out: &mut Out) -> Result<(), Failure> {
        let text = self.take(false);
        out.write(|writer| writer.write_all(text.as_bytes()))
    }

    /// Prints the header of an empty table, and the number of rows if it is wanted.
    pub(super) fn finish(mut self, shows_count: bool, out: &mut Out) -> Result<(), Failure> {
        if self.is_json || self.columns.is_empty() {
            return Ok(());
        }
        let mut text = self.take(true);
        if shows_count {
            text += &format!("({} row{})\n", self.count, if self.count == 1 { "" } else { "s" });
        }
        out.write(|writer| writer.write_all(text.as_bytes()))
    }

    /// The unprinted text. A column widens for later rows, and never narrows.
    fn take(&mut self, needs_header: bool) -> String {
        let (mut text, mut rows) =
            (std::mem::take(&mut self.lines), std::mem::take(&mut self.cells));
        self.pending_bytes = 0;
        if self.widths.is_empty() && (needs_header || !rows.is_empty()) {
            rows.insert(0, self.columns.iter().map(|column| printable(&column.name)).collect());
            self.widths = vec![0; self.columns.len()];
        }
        for row in &rows {
            for (width, cell) in self.widths.iter_mut().zip(row) {
                *width = cell.chars().count().min(COLUMN_CHARS).max(*width);
            }
        }
        for row in &rows {
            let mut line = String::new();
            for ((cell, &width), column) in row.iter().zip(&self.widths).zip(&self.columns) {
                // Writing to a string cannot fail.
                let _ = match NUMERIC_TYPES.iter().any(|it| column.sql_type.starts_with(it)) {
                    true => write!(line, " {cell:>width$} "),
                    false => write!(line, " {cell:<width$} "),
                };
            }
            text.extend([line.trim_end(), "\n"]);
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_align_keep_their_digits_and_escape_control_characters() {
        let printed = |is_json| {
            let mut rows = Rows::new(is_json);
            let columns = [("K", "STRING"), ("A", "DECIMAL(4, 2)")];
            let column =
                |(name, it): (&str, &str)| Column { name: name.into(), sql_type: it.into() };
            rows.start(columns.map(column).into());
            for (row, is_deleted) in [(r#"["a\n",1.50]"#, false), (r#"["b",null]"#, true)] {
                rows.push(&serde_json::from_str::<Vec<_>>(row).unwrap(), is_deleted);
            }
            rows.take(false)
        };
        assert_eq!(printed(false), " K              A\n a\\n         1.50\n b    <TOMBSTONE>\n");
        let lines = "{\"K\":\"a\\n\",\"A\":1.50}\n{\"K\":\"b\",\"A\":null,\"@deleted\":true}\n";
        assert_eq!(printed(true), lines);
    }
}
