//! Notices a prefix that was meant as a folder, such as `app`, but also selects keys such as `apple`.
use kubernetes::printable_line;

/// What follows a prefix in the keys so far.
#[derive(Default)]
pub struct Neighbours {
    has_folder: bool,
    /// The rest of the first key that is neither the prefix nor in its folder.
    outside: Option<Vec<u8>>,
}

impl Neighbours {
    /// Takes the `rest` of a key after the prefix.
    pub fn add(&mut self, rest: &[u8]) {
        match rest.first() {
            None => {}
            Some(b'/') => self.has_folder = true,
            Some(_) if self.outside.is_none() => self.outside = Some(rest.to_vec()),
            Some(_) => {}
        }
    }

    /// Returns a warning if there are keys in the folder of `prefix`, and beside it.
    #[must_use]
    pub fn warning(&self, prefix: &[u8]) -> Option<String> {
        let is_open = prefix.last().is_some_and(|last| *last != b'/');
        let outside = self.outside.as_ref().filter(|_| self.has_folder && is_open)?;
        let key = [prefix, outside].concat();
        let prefix = printable_line(prefix);
        Some(format!(
            "the prefix {prefix} also selects keys outside of that folder, such as {}; for the folder alone, give {prefix}/",
            printable_line(&key)
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_folder_with_neighbours_causes_a_warning() {
        let warning = |prefix: &str, rests: &[&str]| {
            let mut neighbours = Neighbours::default();
            rests.iter().for_each(|rest| neighbours.add(rest.as_bytes()));
            neighbours.warning(prefix.as_bytes())
        };
        assert!(
            warning("app", &["", "/a", "le"])
                .unwrap()
                .ends_with("such as apple; for the folder alone, give app/")
        );
        for (prefix, rests) in
            [("app", &["", "/a"]), ("app", &["-1", "-2"]), ("app/", &["/a", "b"]), ("", &["/a", "b"])]
        {
            assert_eq!(warning(prefix, rests), None);
        }
    }
}
