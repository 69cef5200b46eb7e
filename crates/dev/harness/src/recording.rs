//! Tables of results that were recorded with Go etcd 3.7, and the cells in which Balsa differs.
//!
//! A line is `topic | case | clients | result`, and `#` begins a comment.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::{balsa, servers_3_7};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cell {
    pub topic: String,
    pub case: String,
    pub client: String,
}

impl Cell {
    pub fn new(topic: &str, case: &str, client: &str) -> Cell {
        Cell { topic: topic.into(), case: case.into(), client: client.into() }
    }
}

/// The result of each cell.
pub type Table = BTreeMap<Cell, String>;

/// The results of a client that picks its member by chance, from the best to the worst. The worst that was seen is recorded.
pub const BY_CHANCE: [&str; 3] = ["ok", "can wait", "can fail"];

/// A folder below `tests`. `go.txt` is the recording, and `differences.txt` has each cell in which Balsa differs, below
/// its reason.
pub struct Recording(pub &'static str);

impl Recording {
    /// Compares what `observe` sees at Balsa with the recording. If `ETCD_GO` names etcd 3.7, the recording is checked too,
    /// and `BALSA_UPDATE=1` writes it.
    pub fn check(&self, observe: impl Fn(&Path) -> Table) {
        let mut expected = self.go();
        for server in servers_3_7().into_iter().rev() {
            let mut observed = observe(&server);
            if server == balsa() {
                expected.extend(parse(&self.read("differences.txt")));
            } else {
                let is_update = std::env::var_os("BALSA_UPDATE").is_some();
                discount_chance(&mut observed, &expected, is_update);
                if is_update {
                    std::fs::write(self.path("go.txt"), format(&observed)).expect("the recording");
                    expected.clone_from(&observed);
                }
            }
            assert!(
                observed == expected,
                "{} gave\n{}\ninstead of\n{}",
                server.display(),
                format(&without(&observed, &expected)),
                format(&without(&expected, &observed)),
            );
        }
    }

    /// Checks that each listed difference is one, and that its group begins with a row of the manual and a reason.
    pub fn check_differences(&self) {
        let text = self.read("differences.txt");
        let differences = parse(&text);
        assert_eq!(without(&differences, &self.go()), differences);

        let manual = include_str!("../../../../docs/differences.md");
        for group in text.split("\n\n").filter(|group| !parse(group).is_empty()) {
            let comments = Vec::from_iter(group.lines().map_while(|line| line.strip_prefix("# ")));
            let [case, _reason, ..] = comments[..] else {
                panic!("name the case and the reason of\n{group}")
            };
            assert!(manual.contains(&format!("\n| {case} |")), "docs/differences.md has no row for {case:?}");
        }
    }

    pub fn go(&self) -> Table {
        parse(&self.read("go.txt"))
    }

    fn path(&self, file: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../server/tests").join(self.0).join(file)
    }

    fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.path(file)).expect(file)
    }
}

/// Replaces results that differ from the recorded ones only by chance. An update keeps the worse of the two.
fn discount_chance(observed: &mut Table, recorded: &Table, is_update: bool) {
    let rank = |result: &str| BY_CHANCE.iter().position(|known| *known == result);
    for (cell, result) in observed {
        if let Some(old) = recorded.get(cell)
            && let (Some(new_rank), Some(old_rank)) = (rank(result), rank(old))
            && (new_rank < old_rank || !is_update)
        {
            result.clone_from(old);
        }
    }
}

fn parse(text: &str) -> Table {
    let mut table = Table::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let [topic, case, clients, result] = Vec::from_iter(line.split('|').map(str::trim))[..] else {
            panic!("not four columns: {line}");
        };
        for client in clients.split(' ') {
            let cell = Cell::new(topic, case, client);
            assert_eq!(table.insert(cell, result.into()), None, "a repeated cell: {line}");
        }
    }
    table
}

/// Clients with the same result share a line.
fn format(table: &Table) -> String {
    let mut lines = BTreeMap::<_, Vec<&str>>::new();
    for (cell, result) in table {
        lines.entry((&cell.topic, &cell.case, result)).or_default().push(&cell.client);
    }
    let rows =
        Vec::from_iter(lines.into_iter().map(|((topic, case, result), clients)| {
            ([topic.clone(), case.clone(), clients.join(" ")], result)
        }));
    let [topics, cases, clients] =
        [0, 1, 2].map(|column| rows.iter().map(|(row, _)| row[column].len()).max().unwrap_or(0));
    let line = |([topic, case, client], result): &([String; 3], &String)| {
        format!("{topic:topics$} | {case:cases$} | {client:clients$} | {result}\n")
    };
    rows.iter().map(line).collect()
}

/// Returns the cells that `other` lacks, or has with another result.
fn without(table: &Table, other: &Table) -> Table {
    table.clone().into_iter().filter(|(cell, result)| other.get(cell) != Some(result)).collect()
}
