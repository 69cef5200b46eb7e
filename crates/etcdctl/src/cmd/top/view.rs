//! The lines of `top`, for the screen and as plain text. They have no control characters.
use cli::printable;
use diagnosis::text::{rate, seconds};
use diagnosis::top::{Rates, Row, Source, Top};

const HEADINGS: [&str; 9] = ["REQ/S", "ERR/S", "WAIT/S", "IN/S", "OUT/S", "KEYS/S", "EVT/S", "MEAN", "MAX"];
const CELL_WIDTH: usize = 6;
/// Names are not cut further. In 80 columns, this leaves room for all rates.
const NAME_WIDTH_MIN: usize = 31;

#[derive(Clone, Copy)]
pub struct Order {
    /// Its first letter is the key that selects the order.
    pub name: &'static str,
    value: fn(&Rates) -> f64,
}

pub const ORDERS: [Order; 5] = [
    Order { name: "weight", value: |rates| rates.weight },
    Order { name: "requests", value: |rates| rates.requests },
    Order { name: "bytes", value: |rates| rates.received_bytes + rates.sent_bytes },
    Order { name: "keys", value: |rates| rates.keys },
    Order { name: "events", value: |rates| rates.events },
];

impl Order {
    pub fn first_rows(self, mut top: Top, limit: usize) -> Top {
        let value = |row: &Row| (self.value)(&row.per_second);
        for rows in top.tables_mut() {
            rows.sort_by(|left, right| value(right).total_cmp(&value(left)));
            rows.truncate(limit);
        }
        top
    }
}

/// Returns the title and the notes.
pub fn head(top: &Top, order: Order) -> Vec<String> {
    let all = top.members.len();
    let missing = top.members_with(Source::Missing).len();
    let title = format!("Load of {} of {all} members, sorted by {}", all - missing, order.name);
    [title].into_iter().chain(top.notes.iter().map(|note| printable(note))).collect()
}

/// Returns the headings and rows of each table that is not empty. Long names are cut to fit `width`.
pub fn tables(top: &Top, width: usize) -> Vec<Vec<String>> {
    let writes = top.writes.as_deref().unwrap_or_default();
    let all: [(&str, &[Row]); 6] = [
        ("CLIENT", &top.clients),
        ("PREFIX", &top.prefixes),
        ("WRITES (WATCH)", writes),
        ("METHOD", &top.methods),
        ("NAMESPACE", &top.namespaces),
        ("KEY", &top.keys),
    ];
    let tables = all.into_iter().filter(|(_, rows)| !rows.is_empty()).map(|(title, rows)| {
        let rows = rows.iter().map(|row| (printable(&row.label()), cells(row)));
        [(title.to_owned(), HEADINGS.map(str::to_owned))].into_iter().chain(rows).collect()
    });
    let tables: Vec<Vec<(String, [String; 9])>> = tables.collect();

    let longest = tables.iter().flatten().map(|(name, _)| name.chars().count()).max().unwrap_or(0);
    let name_width = width.saturating_sub(HEADINGS.len() * (CELL_WIDTH + 1)).max(NAME_WIDTH_MIN).min(longest);
    // A number that is cut would be misread.
    let shown = (width.saturating_sub(name_width) / (CELL_WIDTH + 1)).min(HEADINGS.len());
    let line = |(name, cells): (String, [String; 9])| {
        fit(&name, name_width) + &cells.map(|cell| format!(" {cell:>CELL_WIDTH$}"))[..shown].concat()
    };
    tables.into_iter().map(|rows| rows.into_iter().map(line).collect()).collect()
}

/// Pads a name, or cuts out its middle: the address of a client and the kind in a prefix are at the end.
fn fit(name: &str, width: usize) -> String {
    let mut chars: Vec<char> = name.chars().collect();
    if chars.len() > width {
        chars.drain(width / 3..width / 3 + chars.len() - width);
        chars[width / 3] = '…';
    }
    chars.resize(width, ' ');
    String::from_iter(chars)
}

fn cells(row: &Row) -> [String; 9] {
    let none = || "-".to_owned();
    let count = |value: f64| match value {
        1e6.. => rate(value / 1e6) + "M",
        _ if value > 0.0 => rate(value),
        _ => none(),
    };
    let size = |bytes: f64| if bytes > 0.0 { golang::size(bytes.ceil() as u64) } else { none() };
    let (mean, max) = row.latency().map_or((none(), none()), |(mean, max)| (seconds(mean), seconds(max)));
    let Rates { requests, errors, delayed, received_bytes, sent_bytes, keys, events, .. } = row.per_second;
    [
        count(requests),
        count(errors),
        count(delayed),
        size(received_bytes),
        size(sent_bytes),
        count(keys),
        count(events),
        mean,
        max,
    ]
}
