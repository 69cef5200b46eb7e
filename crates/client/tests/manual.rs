//! The pages in docs/develop show the examples that `crates/server/tests/timed/examples.rs` runs.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]
use std::fs;
use std::path::Path;

/// Returns `page` with each block of code replaced by the file that the last link before it names.
fn with_current_code(page: &str, folder: &Path) -> String {
    let mut parts: Vec<String> = page.split("```").map(str::to_owned).collect();
    for at in (1..parts.len()).step_by(2) {
        let language = parts[at].lines().next().unwrap();
        if ["go", "python", "rust"].contains(&language) {
            let link = parts[at - 1].rsplit_once("](").and_then(|(_, rest)| rest.split_once(')'));
            let file = folder.join(link.expect("a link to the file before each block of code").0);
            parts[at] = format!("{language}\n{}", fs::read_to_string(file).unwrap());
        }
    }
    parts.join("```")
}

#[test]
fn pages_show_the_code_of_the_examples() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/develop");
    for entry in fs::read_dir(&folder).unwrap() {
        let path = entry.unwrap().path();
        let page = fs::read_to_string(&path).unwrap();
        assert!(page.contains("```go\n") && page.contains("```python\n"), "{} has no code", path.display());

        let current = with_current_code(&page, &folder);
        if std::env::var_os("BALSA_WRITE_DOCS").is_some() {
            fs::write(&path, current).unwrap();
        } else {
            let advice = "update it with `BALSA_WRITE_DOCS=1 cargo test pages_show`";
            assert!(page == current, "{} differs from the examples; {advice}", path.display());
        }
    }
}
