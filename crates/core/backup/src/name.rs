//! Names of objects. Numbers have a fixed width, so that a listing is in their order.

use std::fmt;

/// The directory with log object 0 of each timeline.
pub const TIMELINES: &str = "timelines";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Name {
    /// Shows whether the store refuses to create an object twice.
    Probe,
    Log {
        timeline: u64,
        number: u64,
    },
    Base {
        timeline: u64,
        number: u64,
    },
    Part {
        timeline: u64,
        base: u64,
        upload: u64,
        number: u64,
    },
}

/// Returns a directory of a timeline: `log`, `bases` or `parts`.
pub fn dir(timeline: u64, kind: &str) -> String {
    format!("{timeline:06}/{kind}")
}

/// Returns whether a name that no object of a backup has is harmless: it stands for a folder of the backup, or is in another
/// folder, which may hold the backup of another cluster.
pub fn is_unrelated(text: &str) -> bool {
    let is_own =
        |dir: &str| dir == TIMELINES || (dir.len() == 6 && dir.bytes().all(|byte| byte.is_ascii_digit()));
    let text = text.trim_end_matches("_$folder$");
    match text.split_once('/') {
        Some((dir, rest)) => {
            !is_own(dir) || matches!(rest.trim_end_matches('/'), "" | "log" | "bases" | "parts")
        }
        None => is_own(text),
    }
}

/// Returns whether a folder, given by its path from the top of the backup, can have objects. `exists` looks for an object.
pub fn is_backup_folder(path: &str, exists: impl Fn(&str) -> bool) -> bool {
    let (top, kind) = path.split_once('/').unwrap_or((path, ""));
    if top == TIMELINES {
        return kind.is_empty();
    }

    let start = format!("{TIMELINES}/{top}");
    // A timeline may have lost its first object, but a number as high as 202603 is more likely a date.
    let is_timeline = Name::parse(&start).is_some() && (top.starts_with('0') || exists(&start));
    is_timeline && matches!(kind, "" | "log" | "bases" | "parts")
}

impl Name {
    pub fn parse(text: &str) -> Option<Name> {
        // The limit lets callers increment the numbers without overflow.
        let int = |digits: &str| digits.parse().ok().filter(|number| *number < u64::MAX / 2);
        let name = match text.split(['/', '-']).collect::<Vec<_>>()[..] {
            ["probe"] => Name::Probe,
            [TIMELINES, timeline] => Name::Log { timeline: int(timeline)?, number: 0 },
            [timeline, "log", number] => Name::Log { timeline: int(timeline)?, number: int(number)? },
            [timeline, "bases", number] => Name::Base { timeline: int(timeline)?, number: int(number)? },
            [timeline, "parts", base, upload, number] => Name::Part {
                timeline: int(timeline)?,
                base: int(base)?,
                upload: u64::from_str_radix(upload, 16).ok()?,
                number: int(number)?,
            },
            _ => return None,
        };
        (name.to_string() == text).then_some(name)
    }

    pub fn timeline(self) -> u64 {
        match self {
            Name::Probe => 0,
            Name::Log { timeline, .. } | Name::Base { timeline, .. } | Name::Part { timeline, .. } => {
                timeline
            }
        }
    }

    pub fn number(self) -> u64 {
        match self {
            Name::Probe => 0,
            Name::Log { number, .. } | Name::Base { number, .. } | Name::Part { number, .. } => number,
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Name::Probe => f.write_str("probe"),
            Name::Log { timeline, number: 0 } => write!(f, "{TIMELINES}/{timeline:06}"),
            Name::Log { timeline, number } => write!(f, "{}/{number:012}", dir(timeline, "log")),
            Name::Base { timeline, number } => write!(f, "{}/{number:08}", dir(timeline, "bases")),
            Name::Part { timeline, base, upload, number } => {
                write!(f, "{}/{base:08}-{upload:016x}-{number:06}", dir(timeline, "parts"))
            }
        }
    }
}
