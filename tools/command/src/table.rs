//! Tables for people: Markdown for what is kept, plain columns for a terminal.

use std::io::stdout;

use comfy_table::{Cell, CellAlignment, ContentArrangement, Table, presets};

use crate::terminal::line;

/// A cell that ends at the right edge of its column.
pub fn right(text: String) -> Cell {
    Cell::new(text).set_alignment(CellAlignment::Right)
}

/// A table in Markdown. If it is for a terminal, long cells are broken to fit its width.
pub fn markdown(
    heads: &[&str],
    rows: impl Iterator<Item = Vec<Cell>>,
    fits_terminal: bool,
) -> Table {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN).set_header(heads).add_rows(rows);
    if fits_terminal && let Some(columns) = columns() {
        table.set_content_arrangement(ContentArrangement::Dynamic).set_width(columns);
    }
    table
}

/// Columns with spaces between them. The first `texts` columns begin at the left; the others hold
/// numbers.
pub fn plain(heads: &[&str], texts: usize, rows: impl IntoIterator<Item = Vec<String>>) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    if !heads.is_empty() {
        table.set_header(heads);
    }
    let shown = |row: Vec<String>| row.iter().map(|cell| line(cell)).collect::<Vec<_>>();
    table.add_rows(rows.into_iter().map(shown));
    for column in table.column_iter_mut().skip(texts) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table
}

/// Columns of the terminal that stdout is, if it is one and has a width.
pub fn columns() -> Option<u16> {
    terminal_size::terminal_size_of(stdout()).map(|(terminal_size::Width(columns), _)| columns)
}
