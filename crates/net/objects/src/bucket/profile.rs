//! The selected profile in the files `config` and `credentials` of AWS's tools.

use std::collections::BTreeMap;

use super::environment::{Environment, Setting};

/// Settings by their names in lower case. A nested setting has a name such as `s3.endpoint_url`.
type Section = BTreeMap<String, String>;

pub struct Profile {
    pub name: String,
    /// Whether `AWS_PROFILE` names a profile that is in neither file.
    pub is_missing: bool,
    settings: Section,
}

impl Profile {
    pub fn read(environment: &Environment) -> Result<Profile, String> {
        let mut sections = BTreeMap::new();
        for (variable, file) in
            [("AWS_CONFIG_FILE", "config"), ("AWS_SHARED_CREDENTIALS_FILE", "credentials")]
        {
            let text = match (environment.get(variable), environment.get("HOME")) {
                (Some(path), _) => path.read_file()?,
                (None, Some(home)) => {
                    crate::text_file::read(&format!("{}/.aws/{file}", home.value)).unwrap_or_default()
                }
                (None, None) => continue,
            };
            parse(&text, &mut sections);
        }

        let name = environment.get("AWS_PROFILE").map_or("default", |name| name.value);
        let is_missing = name != "default" && !sections.contains_key(name);
        let mut settings = sections.remove(name).unwrap_or_default();

        if let Some(services) = settings.get("services").map(|services| format!("services {services}")) {
            let missing = || format!("the AWS profile {name} refers to a missing section; add [{services}]");
            settings.extend(sections.remove(&services).ok_or_else(missing)?);
        }
        Ok(Profile { name: name.into(), is_missing, settings })
    }

    pub fn get(&self, name: &str) -> Option<Setting<'_>> {
        self.settings.get_key_value(name).and_then(|(name, value)| Setting::new(name, value))
    }
}

fn parse(text: &str, sections: &mut BTreeMap<String, Section>) {
    let mut section = &mut Section::new();
    // A name without a value is the parent of the following lines that are indented further.
    let mut parent: Option<(String, usize)> = None;
    for line in text.lines().map(without_comment) {
        let indent = line.chars().take_while(|c| c.is_whitespace()).count();
        if let Some((title, _)) = line.trim().strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            let title = Vec::from_iter(title.split_whitespace().map(unquote)).join(" ");
            section = sections.entry(title.trim_start_matches("profile ").into()).or_default();
            parent = None;
        } else if let Some((name, value)) = line.split_once(['=', ':']) {
            let name = name.trim().to_lowercase();
            let value = unquote(value);
            parent = parent.filter(|(_, parent_indent)| indent > *parent_indent);
            match &parent {
                Some((parent, _)) => {
                    section.insert(format!("{parent}.{name}"), value.into());
                }
                None if value.is_empty() => parent = Some((name, indent)),
                None => {
                    section.insert(name, value.into());
                }
            }
        }
    }
}

/// Removes a comment. After `=`, a comment sign that is followed by text begins a value, such as a password.
fn without_comment(line: &str) -> &str {
    let mut splits = line.match_indices(['#', ';']).map(|(at, _)| (&line[..at], &line[at + 1..]));
    let comment = splits.find(|(before, after)| {
        let has_no_value = before.split_once(['=', ':']).is_some_and(|(_, value)| value.trim().is_empty());
        before.chars().next_back().is_none_or(char::is_whitespace)
            && (!has_no_value || after.starts_with(' '))
    });
    comment.map_or(line, |(before, _)| before)
}

fn unquote(text: &str) -> &str {
    text.trim().trim_matches(['"', '\''])
}
