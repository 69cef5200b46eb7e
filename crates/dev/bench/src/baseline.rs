//! Counts that are checked in, and the comparison with them.
use std::fmt::Write;
use std::path::PathBuf;

use crate::Result;

/// A file with counts in the directory of this crate.
#[derive(Clone, Copy)]
pub struct BaselineFile {
    pub name: &'static str,
    /// The comment at the start of the file.
    pub head: &'static str,
    pub unit: &'static str,
    /// Returns by how much a count may grow, given its name and its baseline. If it shrinks by more, a new baseline is
    /// suggested.
    pub tolerance: fn(&str, u64) -> u64,
}

/// What happens with new counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BaselineAction {
    Compare,
    Replace,
}

pub struct Baseline {
    file: BaselineFile,
    compiler: String,
    counts: Vec<(String, u64)>,
}

/// Returns the version of the compiler.
fn compiler() -> String {
    let output = std::process::Command::new("rustc").arg("--version").output();
    output.map_or_else(|_| String::new(), |o| String::from_utf8_lossy(&o.stdout).trim().to_owned())
}

impl BaselineFile {
    fn path(self) -> PathBuf {
        PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(self.name)
    }

    /// Compares `counted` with the baseline, or makes it the new baseline.
    pub fn submit(self, counted: &[(&str, u64)], action: BaselineAction) -> Result<()> {
        match action {
            BaselineAction::Compare => self.read()?.compare(counted),
            BaselineAction::Replace => self.write(counted),
        }
    }

    fn write(self, counted: &[(&str, u64)]) -> Result<()> {
        let mut text = format!("{}compiler {}\n", self.head, compiler());
        for (name, count) in counted {
            let _ = writeln!(text, "{name} {count}");
        }
        Ok(std::fs::write(self.path(), text)?)
    }

    pub fn read(self) -> Result<Baseline> {
        self.parse(&std::fs::read_to_string(self.path())?)
    }

    fn parse(self, text: &str) -> Result<Baseline> {
        let mut baseline = Baseline { file: self, compiler: String::new(), counts: Vec::new() };
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            match line.split_once(' ') {
                Some(("compiler", name)) => baseline.compiler = name.to_owned(),
                Some((name, count)) => baseline.counts.push((name.to_owned(), count.parse()?)),
                None => return Err(format!("invalid line in the baseline: {line:?}").into()),
            }
        }
        Ok(baseline)
    }
}

impl Baseline {
    /// Returns an error if a count has grown by more than the tolerance or is not in the baseline.
    pub fn compare(&self, counted: &[(&str, u64)]) -> Result<()> {
        let unit = self.file.unit;
        let mut grown = Vec::new();
        for (name, now) in counted {
            let Some((_, before)) = self.counts.iter().find(|(known, _)| known == name) else {
                grown.push(format!("{name}: not in the baseline; add it with --bless"));
                continue;
            };

            let tolerance = (self.file.tolerance)(name, *before);
            let percent = (*now as f64 / *before as f64 - 1.0) * 100.0;
            if *now > before + tolerance {
                grown.push(format!("{name}: {before} → {now} {unit}, {percent:+.1} %"));
            } else if now + tolerance < *before {
                eprintln!(
                    "{name}: {before} → {now} {unit}, {percent:+.1} %; update the baseline with --bless"
                );
            }
        }

        if grown.is_empty() {
            return Ok(());
        }

        let compiler = compiler();
        if compiler != self.compiler {
            grown.push(format!("(the baseline was made with {}, this is {compiler})", self.compiler));
        }
        Err(format!("counts exceed the baseline in {}:\n{}", self.file.name, grown.join("\n")).into())
    }
}

#[cfg(test)]
mod tests {
    use crate::instructions::BASELINE;

    #[test]
    fn growth_above_the_tolerance_is_an_error() {
        let baseline = BASELINE.parse("# x\ncompiler rustc 1\napply-put 1000\nget 200\n").unwrap();
        assert!(baseline.compare(&[("apply-put", 1050), ("get", 20)]).is_ok());
        let error = baseline.compare(&[("apply-put", 1051), ("get", 240)]).unwrap_err().to_string();
        assert!(error.contains("apply-put: 1000 → 1051 instructions, +5.1 %"), "{error}");
        assert!(!error.contains("get"), "{error}");
        assert!(baseline.compare(&[("apply-put", 1000), ("get", 241)]).is_err());
        assert!(error.contains("the baseline was made with rustc 1"), "{error}");
    }

    #[test]
    fn path_without_a_baseline_is_an_error() {
        assert!(BASELINE.parse("put 1\n").unwrap().compare(&[("got", 1)]).is_err());
        assert!(BASELINE.parse("put\n").is_err());
    }

    #[test]
    fn checked_in_baseline_is_valid() {
        assert!(!BASELINE.read().unwrap().counts.is_empty());
    }
}
