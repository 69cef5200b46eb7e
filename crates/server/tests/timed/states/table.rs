//! The text form of the table. A line is `state | request | clients | result`, and `#` begins a comment.

use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cell {
    pub state: String,
    pub request: String,
    pub client: String,
}

/// The result of each cell.
pub type Table = BTreeMap<Cell, String>;

pub fn parse(text: &str) -> Table {
    let mut table = Table::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let [state, request, clients, result] = Vec::from_iter(line.split('|').map(str::trim))[..] else {
            panic!("not four columns: {line}");
        };
        for client in clients.split(' ') {
            let cell = Cell { state: state.into(), request: request.into(), client: client.into() };
            assert_eq!(table.insert(cell, result.into()), None, "a repeated cell: {line}");
        }
    }
    table
}

/// Clients with the same result share a line.
pub fn format(table: &Table) -> String {
    let mut lines = BTreeMap::<_, Vec<&str>>::new();
    for (cell, result) in table {
        lines.entry((&cell.state, &cell.request, result)).or_default().push(&cell.client);
    }
    let mut text = String::new();
    for ((state, request, result), clients) in lines {
        text += &format!("{state:13} | {request:16} | {:38} | {result}\n", clients.join(" "));
    }
    text
}

/// Returns the cells that `other` lacks, or has with another result.
pub fn without(table: &Table, other: &Table) -> Table {
    table.clone().into_iter().filter(|(cell, result)| other.get(cell) != Some(result)).collect()
}
