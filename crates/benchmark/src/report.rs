//! Results and tables.
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use serde_json::{Value, json};

use crate::Result;
use crate::paired::Ratio;
use crate::run_info::RunInfo;

/// Whether a lower or a higher value is better.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Better {
    Less,
    More,
    /// Describes the benchmark itself, not the server.
    Neither,
}

#[derive(Clone, Copy, Debug)]
pub struct Figure {
    pub name: &'static str,
    pub value: f64,
    pub better: Better,
}

impl Figure {
    pub fn less(name: &'static str, value: f64) -> Figure {
        Figure { name, value, better: Better::Less }
    }

    pub fn more(name: &'static str, value: f64) -> Figure {
        Figure { name, value, better: Better::More }
    }

    pub fn neither(name: &'static str, value: f64) -> Figure {
        Figure { name, value, better: Better::Neither }
    }
}

/// The value of [`Sample::server`] in the samples of the floor.
pub const FLOOR: usize = usize::MAX;

/// The results of one scenario on one server in one round.
#[derive(Clone, Debug)]
pub struct Sample {
    pub scenario: &'static str,
    pub server: usize,
    pub round: usize,
    pub figures: Vec<Figure>,
}

#[derive(Clone, Debug, Default)]
pub struct Report {
    pub info: RunInfo,
    /// Balsa first.
    pub servers: Vec<String>,
    pub samples: Vec<Sample>,
}

impl Report {
    /// Returns the rows: scenario, figure, its median on each server, and how many times better the first server is
    /// than each other one. The floor comes last, if it was measured.
    pub fn rows(&self) -> Vec<Vec<String>> {
        let mut rows = Vec::new();
        let mut seen: Vec<&str> = Vec::new();
        for scenario in self.samples.iter().map(|sample| sample.scenario) {
            if seen.contains(&scenario) {
                continue;
            }
            seen.push(scenario);
            // A sample lacks the figures of steps that have failed.
            let samples = self.samples.iter().filter(|sample| sample.scenario == scenario);
            let mut names = BTreeSet::new();
            let figures =
                samples.flat_map(|sample| &sample.figures).filter(|figure| names.insert(figure.name));

            for (nth, figure) in figures.enumerate() {
                let medians: Vec<Option<f64>> = (0..self.servers.len())
                    .map(|server| self.median(scenario, server, figure.name))
                    .collect();
                let mut row = vec![if nth == 0 { scenario.to_owned() } else { String::new() }];
                row.push(figure.name.to_owned());
                row.extend(medians.iter().map(|median| median.map_or_else(|| "-".into(), format_number)));
                for other in 1..self.servers.len() {
                    let ratio = self.ratio(scenario, other, figure.name);
                    row.push(ratio.map(|ratio| ratio.to_string()).unwrap_or_default());
                }
                if self.has_floor() {
                    let floor = self.median(scenario, FLOOR, figure.name);
                    row.push(floor.map(format_number).unwrap_or_default());
                }
                rows.push(row);
            }
        }
        rows
    }

    /// Returns how many times better the first server is than server `other`: with a confidence interval if there are
    /// enough rounds, otherwise as the ratio of the medians.
    pub fn ratio(&self, scenario: &str, other: usize, figure: &str) -> Option<Ratio> {
        let better = self.better(scenario, figure)?;
        let ours = self.values(scenario, 0, figure);
        let theirs = self.values(scenario, other, figure);
        // Leaving out rounds without a ratio, such as those with a value of zero, would bias the estimate.
        let ratios: Option<Vec<f64>> =
            ours.iter().map(|(round, value)| better.ratio(*value, *theirs.get(round)?)).collect();
        ratios.as_deref().and_then(Ratio::from_rounds).or_else(|| {
            let ours = self.median(scenario, 0, figure)?;
            let theirs = self.median(scenario, other, figure)?;
            Some(Ratio { estimate: better.ratio(ours, theirs)?, interval: None })
        })
    }

    /// Returns the values of a figure by round.
    fn values(&self, scenario: &str, server: usize, figure: &str) -> BTreeMap<usize, f64> {
        let samples = self.samples.iter().filter(|s| s.scenario == scenario && s.server == server);
        samples.filter_map(|s| Some((s.round, s.figures.iter().find(|f| f.name == figure)?.value))).collect()
    }

    pub fn median(&self, scenario: &str, server: usize, figure: &str) -> Option<f64> {
        median(self.values(scenario, server, figure).into_values().collect())
    }

    pub fn head(&self) -> Vec<String> {
        let mut head = vec!["scenario".to_owned(), "figure".to_owned()];
        head.extend_from_slice(&self.servers);
        match self.servers.get(1..) {
            Some([_]) => head.push("ratio".to_owned()),
            others => head.extend(others.into_iter().flatten().map(|name| format!("ratio to {name}"))),
        }
        head.extend(self.has_floor().then(|| "floor".to_owned()));
        head
    }

    fn has_floor(&self) -> bool {
        self.samples.iter().any(|sample| sample.server == FLOOR)
    }

    /// Formats the table for a terminal.
    pub fn table(&self) -> String {
        let rows: Vec<Vec<String>> = [vec![self.head()], self.rows()].concat();
        let columns = self.head().len();
        let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
        let widths: Vec<usize> = (0..columns).map(width).collect();
        let mut table = String::new();
        for row in &rows {
            for (column, (cell, width)) in row.iter().zip(&widths).enumerate() {
                let _ = match column {
                    0 | 1 => write!(table, "{cell:width$}  "),
                    _ => write!(table, "{cell:>width$}  "),
                };
            }
            table.truncate(table.trim_end().len());
            table.push('\n');
        }
        table
    }

    pub fn markdown(&self) -> String {
        let line = |row: &[String]| format!("| {} |\n", row.join(" | "));
        let rule = format!("|---|---|{}\n", "--:|".repeat(self.head().len() - 2));
        let rows: String = self.rows().iter().map(|row| line(row)).collect();
        line(&self.head()) + &rule + &rows
    }

    /// Returns whether a lower or a higher value of a figure is better.
    fn better(&self, scenario: &str, figure: &str) -> Option<Better> {
        let samples = self.samples.iter().filter(|s| s.scenario == scenario);
        Some(samples.flat_map(|sample| &sample.figures).find(|f| f.name == figure)?.better)
    }

    /// Returns all results of all rounds.
    pub fn json(&self) -> Value {
        let sample = |sample: &Sample| {
            let figures =
                sample.figures.iter().map(|f| (f.name.to_owned(), json!([f.value, f.better.as_str()])));
            json!({
                "scenario": sample.scenario,
                "server": if sample.server == FLOOR { json!("floor") } else { json!(sample.server) },
                "round": sample.round,
                "figures": figures.collect::<serde_json::Map<_, _>>(),
            })
        };
        let samples: Vec<Value> = self.samples.iter().map(sample).collect();
        json!({ "about": self.info.json(), "servers": self.servers, "samples": samples })
    }

    /// Parses the output of [`Report::json`]. Leaks the names, because they are `&'static str`.
    pub fn read(json: &Value) -> Result<Report> {
        let list = |value: &Value| value.as_array().cloned().ok_or("not a report");
        let name = |value: &Value| value.as_str().map(|text| &*text.to_owned().leak()).ok_or("not a name");
        let number = |value: &Value| value.as_u64().map(|number| number as usize).ok_or("not a number");

        let mut report = Report { info: RunInfo::read(&json["about"]), ..Report::default() };
        for server in list(&json["servers"])? {
            report.servers.push(name(&server)?.to_owned());
        }

        for sample in list(&json["samples"])? {
            let mut figures = Vec::new();
            for (figure, value) in sample["figures"].as_object().ok_or("a sample without figures")? {
                let better = Better::parse(value[1].as_str().unwrap_or_default());
                let value = value[0].as_f64().unwrap_or(f64::NAN);
                figures.push(Figure { name: figure.clone().leak(), value, better });
            }
            let server = if sample["server"] == "floor" { FLOOR } else { number(&sample["server"])? };
            let round = number(&sample["round"])?;
            report.samples.push(Sample { scenario: name(&sample["scenario"])?, server, round, figures });
        }
        Ok(report)
    }
}

impl Better {
    /// Returns how many times better `ours` is than `theirs`, if that is a positive number.
    fn ratio(self, ours: f64, theirs: f64) -> Option<f64> {
        let ratio = match self {
            Better::Less => theirs / ours,
            Better::More => ours / theirs,
            Better::Neither => return None,
        };
        (ratio.is_finite() && ratio > 0.0).then_some(ratio)
    }

    fn as_str(self) -> &'static str {
        match self {
            Better::Less => "less",
            Better::More => "more",
            Better::Neither => "neither",
        }
    }

    fn parse(word: &str) -> Better {
        match word {
            "less" => Better::Less,
            "more" => Better::More,
            _ => Better::Neither,
        }
    }
}

/// Returns the median; for an even number of values the mean of the middle two.
pub fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() {
        0 => None,
        n if n % 2 == 1 => Some(values[middle]),
        _ => Some(f64::midpoint(values[middle - 1], values[middle])),
    }
}

/// Formats a number with two decimals below 10, one below 100, and none from 100 on.
pub fn format_number(value: f64) -> String {
    match value.abs() {
        v if v >= 99.95 || v == 0.0 => format!("{value:.0}"),
        v if v >= 9.995 => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> Report {
        let sample = |server, round, cpu, rate| Sample {
            scenario: "put-many",
            server,
            round,
            figures: vec![Figure::less("CPU", cpu), Figure::more("rate", rate)],
        };
        let samples = vec![
            sample(0, 0, 9.0, 60.0),
            sample(1, 0, 80.0, 20.0),
            sample(0, 1, 10.0, 61.0),
            sample(1, 1, 81.0, 20.5),
            sample(0, 2, 99.0, 1.0),
            sample(1, 2, 79.0, 19.0),
        ];
        Report { servers: vec!["Balsa".into(), "Go".into()], samples, ..Report::default() }
    }

    #[test]
    fn table_has_medians_and_ratios() {
        let expected = "\
scenario  figure  Balsa    Go  ratio
put-many  CPU      10.0  80.0  8.00×
          rate     60.0  20.0  3.00×
";
        assert_eq!(report().table(), expected);
        let markdown = "\
| scenario | figure | Balsa | Go | ratio |
|---|---|--:|--:|--:|
| put-many | CPU | 10.0 | 80.0 | 8.00× |
|  | rate | 60.0 | 20.0 | 3.00× |
";
        assert_eq!(report().markdown(), markdown);
    }

    #[test]
    fn first_server_is_compared_with_each_other_one() {
        let mut report = report();
        report.servers.push("Zig".into());
        let figures = vec![Figure::less("CPU", 5.0)];
        report.samples.push(Sample { scenario: "put-many", server: 2, round: 0, figures });
        assert_eq!(report.head()[5..], ["ratio to Go", "ratio to Zig"]);
        assert_eq!(report.rows()[0][2..], ["10.0", "80.0", "5.00", "8.00×", "0.50×"]);
        report.servers.truncate(1);
        assert_eq!(report.rows()[0], ["put-many", "CPU", "10.0"]);
    }

    #[test]
    fn many_rounds_show_a_small_difference_although_the_speed_of_the_machine_changes() {
        let mut report = Report { samples: Vec::new(), ..report() };
        for (round, slowdown) in [1.0, 2.0, 1.2, 3.0, 1.1, 1.7, 2.5].into_iter().enumerate() {
            for (server, cpu) in [10.0, 9.7].into_iter().enumerate() {
                let figures = vec![Figure::less("CPU", cpu * slowdown)];
                report.samples.push(Sample { scenario: "put-many", server, round, figures });
            }
        }
        assert_eq!(report.rows()[0][4], "0.97× (0.97 to 0.97)");
        report.samples[2].figures.clear();
        assert_eq!(report.rows()[0][4], "0.97× (0.97 to 0.97)", "later rounds are still paired");
    }

    #[test]
    fn figure_of_only_one_server_has_a_row() {
        let mut report = report();
        report.samples[1].figures.push(Figure::less("start", 2.0));
        assert_eq!(report.rows()[2], ["", "start", "-", "2.00", ""]);
    }

    #[test]
    fn floor_is_the_last_column() {
        let mut report = report();
        let figures = vec![Figure::less("CPU", 2.0)];
        report.samples.push(Sample { scenario: "put-many", server: FLOOR, round: 0, figures });
        let report = Report::read(&report.json()).unwrap();
        assert_eq!([&report.head()[5], &report.rows()[0][5], &report.rows()[1][5]], ["floor", "2.00", ""]);
    }

    #[test]
    fn json_has_all_rounds() {
        let json = report().json();
        assert_eq!(json["samples"][4]["figures"]["CPU"], json!([99.0, "less"]));
        assert_eq!(json["samples"][5]["server"], 1);
        assert_eq!(Report::read(&json).unwrap().table(), report().table());
        assert!(Report::read(&json!({})).is_err());
    }

    #[test]
    fn median_of_odd_and_even_counts() {
        assert_eq!(median(vec![]), None);
        assert_eq!(median(vec![3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(vec![4.0, 1.0]), Some(2.5));
    }

    #[test]
    fn larger_numbers_have_fewer_decimals() {
        assert_eq!(
            [0.0, 0.123, 9.996, 12.34, 99.96, 12345.6].map(format_number),
            ["0", "0.12", "10.0", "12.3", "100", "12346"]
        );
    }
}
