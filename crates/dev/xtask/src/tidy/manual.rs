//! Keeps the manual short.
use std::path::Path;
use std::{fs, io};

/// Folders, and the most words in all their pages.
const LIMITS: [(&[&str], usize); 2] = [(&["docs"], 35_000), (&["docs/decisions", "docs/formats"], 22_000)];
const GENERATED: &str = "docs/flags.md";

pub fn check_length(root: &Path, found: &mut Vec<String>) -> io::Result<()> {
    for (folders, limit) in LIMITS {
        let mut words = 0;
        for folder in folders {
            for entry in fs::read_dir(root.join(folder))? {
                let page = entry?.path();
                if page.extension().is_some_and(|kind| kind == "md") && !page.ends_with(GENERATED) {
                    words += fs::read_to_string(page)?.split_whitespace().count();
                }
            }
        }
        if words > limit {
            let folders = folders.join(" and ");
            found.push(format!("{folders}: {words} words, more than {limit}; move corner cases to the code"));
        }
    }
    Ok(())
}
