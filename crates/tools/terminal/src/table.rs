//! Tables with box-drawing characters, centred headings and right-aligned cells, as etcd's tools print them, and plain
//! columns.

use std::io::{self, Write};

/// Writes a table. Each row must have as many cells as there are headings. Blanks around cells are removed.
///
/// # Errors
/// `out` cannot be written.
pub fn draw(headings: &[&str], rows: &[Vec<String>], out: &mut dyn Write) -> io::Result<()> {
    let width = |text: &str| text.chars().count();
    let rows: Vec<Vec<&str>> = rows.iter().map(|row| row.iter().map(|cell| cell.trim()).collect()).collect();
    let widths: Vec<usize> = headings
        .iter()
        .enumerate()
        .map(|(column, heading)| rows.iter().map(|row| width(row[column])).fold(width(heading), usize::max))
        .collect();

    let rule = |left: char, middle: &str, right: char| {
        let bars: Vec<String> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
        format!("{left}{}{right}", bars.join(middle))
    };
    let line = |cells: Vec<String>| format!("│ {} │", cells.join(" │ "));

    writeln!(out, "{}", rule('┌', "┬", '┐'))?;
    let centred = headings.iter().zip(&widths).map(|(text, width)| format!("{text:^width$}"));
    writeln!(out, "{}", line(centred.collect()))?;
    if !rows.is_empty() {
        writeln!(out, "{}", rule('├', "┼", '┤'))?;
    }
    for row in &rows {
        let aligned = row.iter().zip(&widths).map(|(text, width)| format!("{text:>width$}"));
        writeln!(out, "{}", line(aligned.collect()))?;
    }
    writeln!(out, "{}", rule('└', "┴", '┘'))?;
    Ok(())
}

/// Returns lines with columns that are separated by blanks. Each row must have as many cells as there are headings.
/// Control characters in cells are escaped.
pub fn columns(headings: &[&str], rows: &[Vec<String>]) -> String {
    let headings = headings.iter().map(|heading| (*heading).to_owned()).collect();
    let rows = rows.iter().map(|row| row.iter().map(|cell| cli::printable(cell)).collect());
    let rows: Vec<Vec<String>> = [headings].into_iter().chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..rows[0].len()).map(width).collect();

    let line = |row: &Vec<String>| {
        let cells: Vec<String> =
            row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        format!("{}\n", cells.join("  ").trim_end())
    };
    rows.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows = [vec!["a".to_owned(), "123".to_owned()], vec!["bcde".to_owned(), String::new()]];
        assert_eq!(columns(&["X", "Y"], &rows), "X     Y\na     123\nbcde\n");
    }
}
