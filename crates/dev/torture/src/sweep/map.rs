//! The results of a sweep as Markdown.
use std::collections::{BTreeMap, BTreeSet};

use super::grid::{Cell, Situation};
use super::judge::{Outcome, Side, Verdict};
use super::measure::Key;

/// The symbol and the name of each verdict, in the order of the enum.
const LEGEND: [(char, &str); 7] = [
    ('+', "better"),
    ('=', "equal"),
    ('?', "different, but not again"),
    ('~', "better and worse"),
    ('$', "worse, as the price of confirmed renewals"),
    ('X', "worse"),
    ('!', "could not run"),
];
const NOT_SAMPLED: char = '.';
const ERRORS_SHOWN_MAX: usize = 2;

pub fn name(verdict: Verdict) -> &'static str {
    LEGEND[verdict as usize].1
}

/// Returns a table with a row for each fault and target, a column for each situation, and a symbol for each strength.
pub fn draw(verdicts: &BTreeMap<Cell, Verdict>) -> String {
    let situations = Vec::from_iter(Situation::ALL.iter().map(|situation| situation.name()));
    let mut text =
        format!("| fault | {} |\n|---|{}\n", situations.join(" | "), "---|".repeat(situations.len()));

    for (impairment, target) in
        BTreeSet::from_iter(verdicts.keys().map(|cell| (cell.impairment, cell.target)))
    {
        text += &format!("| {}, {} |", impairment.name(), target.name());
        for &situation in Situation::ALL {
            let symbols = impairment.steps().0.map(|strength| {
                let verdict = verdicts.get(&Cell { impairment, target, strength, situation });
                verdict.map_or(NOT_SAMPLED, |verdict| LEGEND[*verdict as usize].0)
            });
            if symbols.iter().any(|symbol| *symbol != NOT_SAMPLED) {
                text += &format!(" `{}`", String::from_iter(symbols));
            }
            text += " |";
        }
        text += "\n";
    }

    text += "\nEach position is a strength, from harmless to total.\n";
    for (at, (symbol, name)) in LEGEND.iter().enumerate() {
        let count = verdicts.values().filter(|verdict| **verdict as usize == at).count();
        text += &format!("`{symbol}` {name}: {count}; ");
    }
    text + &format!("`{NOT_SAMPLED}` not sampled.\n")
}

/// Returns a section with the errors of a cell, and the figures that led to its verdict.
pub fn details(outcome: &Outcome, verdict: Verdict) -> String {
    let mut text = format!("\n## {}: {}\n\nThe cluster: {}.\n\n", outcome.cell, name(verdict), outcome.lived);
    for error in &outcome.errors {
        text += &format!("A run failed: {error}\n\n");
    }
    let losses = [Side::Tested, Side::Reference].into_iter().flat_map(|side| outcome.losses(side));
    let decisive =
        losses.filter(|(_, count)| verdict == Verdict::Unconfirmed || *count == outcome.runs.len());
    let keys = BTreeSet::from_iter(decisive.map(|(key, _)| key));
    if keys.is_empty() { text } else { text + &table(outcome, keys.into_iter()) }
}

pub fn all_figures(outcome: &Outcome) -> String {
    let keys =
        outcome.runs.iter().flat_map(|run| run.tested.values.keys().chain(run.reference.values.keys()));
    table(outcome, BTreeSet::from_iter(keys).into_iter())
}

fn table<'a>(outcome: &Outcome, keys: impl Iterator<Item = &'a Key>) -> String {
    let mut text =
        String::from("| figure | tested | reference | errors of the tested server |\n|---|--:|--:|---|\n");
    let runs = &outcome.runs;
    let mut subjects = BTreeSet::new();
    for key in keys {
        let (tested, reference): (Vec<_>, Vec<_>) = runs
            .iter()
            .map(|run| (run.tested.get(key).to_string(), run.reference.get(key).to_string()))
            .unzip();
        let errors =
            BTreeSet::from_iter(runs.iter().filter_map(|run| run.tested.errors.get(&key.subject)).flatten());
        let shown = if subjects.insert(&key.subject) { ERRORS_SHOWN_MAX } else { 0 };
        let errors =
            Vec::from_iter(errors.iter().take(shown).map(|error| error.trim_start_matches("rpc error: ")));
        text += &format!(
            "| {key} | {} | {} | {} |\n",
            tested.join(", "),
            reference.join(", "),
            errors.join("; ")
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sweep::grid;

    #[test]
    fn the_map_places_and_counts_each_verdict() {
        let verdicts = [
            ("sync-20ms-all-steady", Verdict::Equal),
            ("sync-1200ms-all-steady", Verdict::Fault),
            ("sync-100ms-all-start", Verdict::NotRun),
        ];
        let map = draw(&verdicts.map(|(name, verdict)| (grid::find(name).unwrap(), verdict)).into());
        assert!(map.contains("| sync, all | `=..X.` | | | `.!...` | |"), "{map}");
        assert!(map.contains("better: 0; `=` equal: 1;") && map.contains("could not run: 1"), "{map}");
    }
}
