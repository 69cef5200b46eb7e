//! `--compare`: runs a load on several servers in turn, so that other work on the machine affects all of them.
use bytes::Bytes;
use cli::Flags;

use super::job::Job;
use super::recorder::{Measurement, Section};
use super::servers;
use super::summary::{latencies, percentile};
use crate::report::{Figure, Report, Sample, format_number};
use crate::{Result, paired};

/// Results of a load on one server.
pub struct Run {
    pub server: String,
    pub sections: Vec<Section>,
}

/// Runs a load `--rounds` times on each server and returns all runs.
pub fn run(load: fn(&Job<'_>) -> Result<Vec<Section>>, flags: &Flags, args: &[Bytes]) -> Result<Vec<Run>> {
    let servers = parse(&flags.list("compare"))?;
    let mut jobs = Vec::new();
    for (name, endpoints) in servers {
        let targets = servers::targets(flags, &endpoints).map_err(|error| format!("{name}: {error}"))?;
        jobs.push((name, Job { flags, args, targets }));
    }

    let mut runs = Vec::new();
    for round in 1..=flags.uint("rounds").max(1) as usize {
        for server in paired::order(round - 1, jobs.len()) {
            let (name, job) = &jobs[server];
            let sections = load(job).map_err(|error| format!("{name}: {error}"))?;
            for Section { measurement, .. } in &sections {
                let rate = format_number(rate(measurement));
                eprintln!("round {round} {name} {}: {rate} requests per second", measurement.operation);
            }
            runs.push(Run { server: name.clone(), sections });
        }
    }
    Ok(runs)
}

/// Parses `NAME=ENDPOINT`. A value without a name is another endpoint of the previous server.
fn parse(values: &[String]) -> Result<Vec<(String, Vec<String>)>> {
    let mut servers: Vec<(String, Vec<String>)> = Vec::new();
    for value in values {
        match (value.split_once('='), servers.last_mut()) {
            (Some((name, endpoint)), _) if !name.is_empty() => {
                if servers.iter().any(|server| server.0 == name) {
                    return Err(format!("--compare has two servers with the name {name}").into());
                }
                servers.push((name.to_owned(), vec![endpoint.to_owned()]));
            }
            (None, Some(server)) => server.1.push(value.clone()),
            _ => return Err(format!("expected NAME=ENDPOINT for --compare, got ({value})").into()),
        }
    }
    Ok(servers)
}

/// Returns the figures of all runs. Runs of the same server are rounds.
pub fn report(runs: &[Run]) -> Report {
    let mut report = Report::default();
    for run in runs {
        let server = report.servers.iter().position(|name| *name == run.server).unwrap_or_else(|| {
            report.servers.push(run.server.clone());
            report.servers.len() - 1
        });
        for Section { measurement, .. } in &run.sections {
            let scenario = measurement.operation;
            let earlier = report.samples.iter().filter(|s| s.server == server && s.scenario == scenario);
            let round = earlier.count();
            report.samples.push(Sample { scenario, server, round, figures: figures(measurement) });
        }
    }
    report
}

fn rate(measurement: &Measurement) -> f64 {
    measurement.timings.len() as f64 / measurement.elapsed.as_secs_f64()
}

fn figures(measurement: &Measurement) -> Vec<Figure> {
    let sorted = latencies(measurement);
    let milliseconds = |seconds: Option<&f64>| seconds.map_or(f64::NAN, |seconds| seconds * 1e3);
    let mut figures = vec![Figure::more("requests per second", rate(measurement))];
    for (name, percent) in [("p50, ms", 50.0), ("p90, ms", 90.0), ("p99, ms", 99.0), ("p99.9, ms", 99.9)] {
        if let Some(seconds) = percentile(&sorted, percent) {
            figures.push(Figure::less(name, seconds * 1e3));
        }
    }
    figures.push(Figure::less("longest, ms", milliseconds(sorted.last())));
    figures.push(Figure::neither("errors", measurement.errors.values().sum::<u64>() as f64));
    figures
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_have_a_name_and_one_or_more_endpoints() {
        let parsed = |values: &[&str]| parse(&values.iter().map(|v| (*v).to_owned()).collect::<Vec<_>>());
        let servers = parsed(&["balsa=a:1", "b:1", "go=http://c:1"]).unwrap();
        let endpoints: Vec<String> =
            servers.iter().map(|(name, urls)| format!("{name}: {}", urls.join(" "))).collect();
        assert_eq!(endpoints, ["balsa: a:1 b:1", "go: http://c:1"]);
        for wrong in [&["a:1"][..], &["=a:1"], &["x=a:1", "x=b:1"]] {
            assert!(parsed(wrong).is_err(), "{wrong:?}");
        }
    }
}
