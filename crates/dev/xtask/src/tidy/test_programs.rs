//! Checks that every test runs, and that cargo builds no test program without tests.
use std::error::Error;
use std::path::Path;

use serde_json::Value;

pub fn check(metadata: &Value, found: &mut Vec<String>) -> Result<(), Box<dyn Error>> {
    let packages = metadata["packages"].as_array().into_iter().flatten();
    for package in packages.filter(|package| package["source"].is_null()) {
        let name = &package["name"];
        let targets = |kind| {
            let all = package["targets"].as_array().into_iter().flatten();
            all.filter(move |target| target["kind"][0] == kind)
        };

        // Each test binary adds link time. `cluster::timers` explains the exception.
        if targets("test").filter(|target| target["name"] != "timed").count() > 1 {
            found.push(format!("{name}: make the test programs modules of tests/main.rs"));
        }

        for target in targets("lib").chain(targets("bin")) {
            let path = Path::new(target["src_path"].as_str().unwrap_or_default());
            let code = code_of_target(path)?;
            let is_library = target["kind"][0] == "lib";
            for (key, wanted) in [("test", has_tests(&code)), ("doctest", is_library && has_examples(&code))]
            {
                if target[key] != wanted {
                    found.push(format!("{name}: set `{key} = {wanted}` for the target {}", target["name"]));
                }
            }
        }
    }
    Ok(())
}

/// Returns the text of the file `root`. If that has modules, returns the text of all files in its folder.
fn code_of_target(root: &Path) -> Result<String, Box<dyn Error>> {
    let text = std::fs::read_to_string(root)?;
    let has_modules = text.lines().any(|line| line.trim_start_matches("pub ").starts_with("mod "));
    let Some(folder) = root.parent().filter(|_| has_modules) else { return Ok(text) };

    let mut files = Vec::new();
    super::sources(folder, &mut files)?;
    Ok(files.iter().map(std::fs::read_to_string).collect::<Result<_, _>>()?)
}

fn has_tests(code: &str) -> bool {
    code.contains("#[test]") || code.contains("#[tokio::test")
}

fn has_examples(code: &str) -> bool {
    let comments =
        code.lines().map(str::trim).filter_map(|line| line.strip_prefix("///").or(line.strip_prefix("//!")));
    // Every other fence opens a block.
    let mut languages = comments.filter_map(|comment| comment.trim().strip_prefix("```")).step_by(2);
    code.contains("doc = include_str!") || languages.any(|language| language != "text")
}

/// Checks that a file with tests is part of `tests/main.rs`, if its crate has that. Cargo would ignore it in silence.
pub fn check_module(root: &Path, name: &str, text: &str, found: &mut Vec<String>) {
    let Some((krate, path)) = name.split_once("/tests/") else { return };
    let (program, path) = match path.strip_prefix("timed/") {
        Some(path) => ("tests/timed/main.rs", path),
        None => ("tests/main.rs", path),
    };
    let Ok(main) = std::fs::read_to_string(root.join(krate).join(program)) else { return };
    let module = path.split(['/', '.']).next().unwrap_or_default();
    if has_tests(text) && module != "main" && !main.contains(&format!("mod {module};")) {
        found.push(format!("{name}: add `mod {module};` to {program}, or these tests do not run"));
    }
}
