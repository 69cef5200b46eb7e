//! A copy of the workspace, in which each mutant is a second body of its function. A file lists those that are on.
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use super::Result;
use super::sample::{CRATES, Mutant};
use crate::dist::tools::{self, output, write};

/// Where the code of a mutant stands in the copy.
struct Place {
    id: usize,
    file: String,
    bytes: Range<usize>,
}

pub struct Tree {
    source: PathBuf,
    /// Holds the copy, and the files of a run.
    pub work: PathBuf,
    root: PathBuf,
}

impl Tree {
    /// Copies the files that git does not ignore. Unchanged ones keep their time, so that cargo does not build them again.
    pub fn copy(source: &Path, work: &Path) -> Result<Tree> {
        let tree = Tree { source: source.to_owned(), work: work.to_owned(), root: work.join("tree") };
        for file in tree.files(&[])? {
            if fs::read(source.join(&file)).ok() != fs::read(tree.root.join(&file)).ok() {
                tools::copy(source.join(&file), tree.root.join(&file))?;
            }
        }
        Ok(tree)
    }

    fn files(&self, patterns: &[String]) -> Result<Vec<String>> {
        let list = ["ls-files", "--cached", "--others", "--exclude-standard"];
        let files = output(Command::new("git").args(list).args(patterns).current_dir(&self.source))?;
        Ok(files.lines().filter(|file| self.source.join(file).exists()).map(str::to_owned).collect())
    }

    /// Prepares `cargo`, or a program that runs it, to work in the copy.
    pub fn enter<'c>(&self, command: &'c mut Command) -> &'c mut Command {
        command.current_dir(&self.root).env("CARGO_TARGET_DIR", self.root.join("target"));
        command.envs([("CARGO_INCREMENTAL", "1"), ("CARGO_TERM_COLOR", "never"), ("PROPTEST_RNG_SEED", "1")])
    }

    /// Ends the servers that aborted tests have left, and returns an empty directory for temporary files.
    pub fn clean_up(&self) -> Result<PathBuf> {
        // It fails if there are none.
        Command::new("pkill").args(["-KILL", "-f", &format!("^{}/target/", self.root.display())]).status()?;
        let temporary = self.work.join("tmp");
        tools::remove_dir(&temporary)?;
        fs::create_dir_all(&temporary)?;
        Ok(temporary)
    }

    /// Makes these mutants, and no others, act in the processes that start from now on.
    pub fn turn_on(&self, mutants: &[&Mutant]) -> Result<()> {
        let ids: Vec<String> = mutants.iter().map(|mutant| mutant.id.to_string()).collect();
        write(self.work.join("on"), ids.join(" "))
    }

    /// Writes the crates of the core with exactly these mutants.
    pub fn plant(&self, mutants: &[Mutant]) -> Result<()> {
        self.plant_and_locate(mutants).map(drop)
    }

    fn plant_and_locate(&self, mutants: &[Mutant]) -> Result<Vec<Place>> {
        let mut places = Vec::new();
        for file in self.files(&CRATES.map(|name| format!("crates/core/{name}/src/*.rs")))? {
            let original = fs::read_to_string(self.source.join(&file))?;
            let mut code =
                insert(&original, mutants.iter().filter(|mutant| mutant.file == file), &mut places);
            if file.ends_with("/src/lib.rs") {
                code += &switch(&self.work.join("on"));
            }
            if fs::read_to_string(self.root.join(&file))? != code {
                write(self.root.join(&file), code)?;
            }
        }
        Ok(places)
    }

    /// Removes the mutants that do not compile. This takes rounds, because an error hides those of later crates.
    pub fn retain_compiling(&self, mutants: &mut Vec<Mutant>) -> Result<()> {
        loop {
            let places = self.plant_and_locate(mutants)?;
            let mut check = tools::cargo();
            check.args(["check", "--quiet", "--keep-going", "--message-format=json"]);
            let checked =
                self.enter(check.args(CRATES.map(|name| format!("--package=balsa-{name}")))).output()?;
            if checked.status.success() {
                return Ok(());
            }
            let broken = blamed(&String::from_utf8_lossy(&checked.stdout), &places);
            if broken.is_empty() {
                let copy = self.root.display();
                return Err(format!("an error is in no mutant; run `cargo check` in {copy} to see it").into());
            }
            mutants.retain(|mutant| !broken.contains(&mutant.id));
        }
    }
}

/// Returns `code` with each mutant at the start of its function, and adds their places.
fn insert<'m>(code: &str, mutants: impl Iterator<Item = &'m Mutant>, places: &mut Vec<Place>) -> String {
    let sorted: BTreeMap<_, _> =
        mutants.map(|mutant| ((mutant.body_offset + 1, mutant.id), mutant)).collect();
    let (mut planted, mut copied) = (String::new(), 0);
    for ((offset, id), mutant) in sorted {
        planted += &code[copied..offset];
        copied = offset;
        let start = planted.len();
        planted +=
            &format!(" #[allow(warnings)] {{ if crate::is_mutant_on({id}) {{ return {}; }} }}", mutant.body);
        places.push(Place { id, file: mutant.file.clone(), bytes: start..planted.len() });
    }
    planted + &code[copied..]
}

/// Returns the function that mutants ask. It reads a file, because tests hide their environment from their servers.
fn switch(list: &Path) -> String {
    format!(
        "
#[allow(dead_code)]
fn is_mutant_on(id: usize) -> bool {{
    static ON: std::sync::LazyLock<Vec<usize>> = std::sync::LazyLock::new(|| {{
        let list = std::fs::read_to_string({list:?}).unwrap_or_default();
        list.split_whitespace().flat_map(str::parse).collect()
    }});
    ON.contains(&id)
}}
"
    )
}

/// Returns the mutants at which the errors among cargo's JSON `messages` point.
fn blamed(messages: &str, places: &[Place]) -> BTreeSet<usize> {
    let mut ids = BTreeSet::new();
    let messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    for error in messages.filter(|line| line["message"]["level"] == "error") {
        for mut span in error["message"]["spans"].as_array().into_iter().flatten() {
            // An error in a macro leads to its call.
            while let Some(offset) = span["byte_start"].as_u64() {
                let holds = |place: &&Place| {
                    span["file_name"] == place.file.as_str() && place.bytes.contains(&(offset as usize))
                };
                ids.extend(places.iter().filter(holds).map(|place| place.id));
                span = &span["expansion"]["span"];
            }
        }
    }
    ids
}
