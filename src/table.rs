//! Aligns text in columns, without borders.

use comfy_table::presets::NOTHING;
use comfy_table::{CellAlignment, Table};

/// The maximum width of a column. A longer cell shifts the following cells of its own line only.
const MAX_WIDTH: usize = 80;

/// Stands for a longer cell during the layout. No other cell has control characters.
const LONG_CELL: &str = "\x01";

/// An indented table whose columns are aligned left. A row may have fewer cells than the others.
pub fn columns(rows: &[Vec<String>]) -> String {
    render(rows, 2, CellAlignment::Left)
}

/// A table of labels, followed by numbers that are aligned right.
#[cfg(feature = "protocols")]
pub fn figures(rows: &[Vec<String>]) -> String {
    render(rows, 0, CellAlignment::Right)
}

/// A row of fixed texts.
pub fn row<const N: usize>(cells: [&str; N]) -> Vec<String> {
    cells.map(String::from).into()
}

/// `alignment` applies to all columns but the first.
fn render(rows: &[Vec<String>], indent: u16, alignment: CellAlignment) -> String {
    let (mut table, mut long_cells) = (Table::new(), Vec::new());
    table.load_style(NOTHING);
    for row in rows {
        let mut cells = Vec::from_iter(row.iter().map(|cell| printable(cell)));
        let long = cells.iter_mut().filter(|cell| cell.chars().count() > MAX_WIDTH);
        long_cells.extend(long.map(|cell| std::mem::replace(cell, LONG_CELL.into())));
        table.add_row(cells);
    }
    for (index, column) in table.column_iter_mut().enumerate() {
        column.set_padding((if index == 0 { indent } else { 2 }, 0));
        column.set_cell_alignment(if index == 0 { CellAlignment::Left } else { alignment });
    }
    let text = String::from_iter(table.lines().map(|line| line.trim_end().to_owned() + "\n"));
    long_cells.push(String::new());
    text.split(LONG_CELL).zip(&long_cells).flat_map(|(before, cell)| [before, cell.as_str()]).collect()
}

/// Escapes control characters, so that untrusted data cannot move the cursor.
fn printable(cell: &str) -> String {
    let mut text = String::with_capacity(cell.len());
    cell.chars().for_each(|c| if c.is_control() { text.extend(c.escape_default()) } else { text.push(c) });
    text
}

#[cfg(test)]
mod tests {
    use super::{columns, row};

    #[test]
    fn a_long_cell_widens_only_its_own_line() {
        let long = "x".repeat(100_000);
        let text = columns(&[row(["a\n", "bb", "c"]), row(["d", &long]), row(["e"])]);
        assert!(text == format!("  a\\n  bb  c\n  d    {long}\n  e\n"));
        assert_eq!(columns(&[]), "");
    }
}
