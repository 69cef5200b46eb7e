//! Points in time as people type them, and as the commands print them.

use backup::{Mark, Span, Target};
use chrono::{DateTime, Local, Month, NaiveDateTime, SecondsFormat, TimeDelta, TimeZone, Weekday};
use cli::flag::{Flag, flag};
use cli::{Failure, Flags, Kind};
use serde_json::{Value, json};

const EXAMPLES: &str =
    "write 2026-03-01T17:00:00Z, \"2026-03-01 17:00\" (local time), a Unix time or \"15m ago\"";
/// Abbreviations of time zones, and their offsets.
#[rustfmt::skip]
const ZONES: &[(&str, &str)] = &[
    ("utc gmt wet", "+00:00"), ("cet bst west wat", "+01:00"), ("cest eet cat sast", "+02:00"),
    ("eest eat msk idt", "+03:00"), ("pkt", "+05:00"), ("wib", "+07:00"), ("hkt awst", "+08:00"), ("jst kst", "+09:00"),
    ("acst", "+09:30"), ("aest", "+10:00"), ("acdt", "+10:30"), ("aedt", "+11:00"), ("nzst", "+12:00"),
    ("nzdt", "+13:00"), ("adt", "-03:00"), ("ast edt", "-04:00"), ("est", "-05:00"), ("mdt", "-06:00"),
    ("mst pdt", "-07:00"), ("akdt", "-08:00"), ("akst", "-09:00"), ("hst", "-10:00"), ("cdt", "-05:00 -04:00"),
    ("cst", "-06:00 -05:00 +08:00"), ("pst", "-08:00 +08:00"), ("ist", "+05:30 +02:00 +01:00"),
];

/// The flags that select a point in time.
pub const FLAGS: &[Flag] = &[
    flag("at-revision", Kind::Int, "0", "last revision to include (default: the latest)"),
    flag(
        "at-time",
        Kind::Text,
        "",
        "time to restore: RFC 3339, \"2026-03-01 17:00\" (local), Unix time or \"15m ago\"",
    ),
    flag("at-index", Kind::Uint, "0", "last Raft entry to include; changes of users have no revision"),
    super::TIMELINE,
    flag("base", Kind::Uint, "0", "number of the base to begin with, without comparing it with older ones"),
];

/// Returns the point in time that [`FLAGS`] select.
pub fn target(flags: &Flags) -> Result<Target, Failure> {
    match ["at-revision", "at-time", "at-index"].map(|name| flags.changed(name)) {
        [false, false, false] => Ok(Target::Latest),
        [true, false, false] => Ok(Target::Revision(flags.int("at-revision"))),
        [false, true, false] => time_ms(flags, "at-time").map(Target::TimeMs),
        [false, false, true] => Ok(Target::Index(flags.uint("at-index"))),
        _ => Err(Failure::args("give only one of --at-revision, --at-time and --at-index")),
    }
}

/// Returns the part of `span` that `--base` selects.
pub fn narrow(flags: &Flags, span: &Span, target: Target) -> Result<Span, backup::Error> {
    if flags.changed("base") { span.with_only_base(flags.uint("base"), target) } else { Ok(span.clone()) }
}

/// Returns the Unix time in a flag, and reports how it was understood.
pub fn time_ms(flags: &Flags, name: &str) -> Result<u64, Failure> {
    let given = format!("--{name} {}", golang::quote(flags.text(name)));
    let time_ms = parse(flags.text(name), &Local::now())
        .map_err(|advice| Failure::args(format!("invalid {given}: {advice}")))?;
    let time_ms = u64::try_from(time_ms).unwrap_or(0);
    eprintln!("{given} is {}", utc(time_ms));
    Ok(time_ms)
}

fn parse<Zone: TimeZone>(text: &str, now: &DateTime<Zone>) -> Result<i64, &'static str> {
    let text = Vec::from_iter(text.split_whitespace()).join(" ").to_lowercase();
    if let Some(time_ms) = parse_unix(&text) {
        return Ok(time_ms);
    }

    let age = text.trim_end_matches("ago").trim_start_matches("now").trim_start_matches('-').trim();
    let duration = humantime::parse_duration(if text == "now" { "0s" } else { age });
    if let Ok(duration) = duration
        && age != "0"
    {
        let age = TimeDelta::from_std(duration).map_err(|_| EXAMPLES)?;
        return Ok(now.timestamp_millis().saturating_sub(age.num_milliseconds()));
    }

    let text = reorder_date(&text)?.unwrap_or(text);
    let today = now.date_naive();
    let yesterday = today.pred_opt().ok_or(EXAMPLES)?;
    let text = text.replace("today ", &format!("{today} ")).replace("yesterday ", &format!("{yesterday} "));
    let text = match text.replace("utc", "z").replace("gmt", "z").replace('t', " ").replace(',', ".") {
        date if !date.contains(':') => format!("{date} 00:00"),
        time if time.find(':') <= Some(2) => format!("{today} {time}"),
        both => both,
    };
    // Dates that do not begin with the full year are ambiguous.
    if text.find('-') != Some(4) {
        return Err(EXAMPLES);
    }

    for format in ["%Y-%m-%d %H:%M:%S%.f", "%Y-%m-%d %H:%M"] {
        if let Ok(time) = DateTime::parse_from_str(&text, &format!("{format} %#z")) {
            return Ok(time.timestamp_millis());
        }
        if let Ok(time) = NaiveDateTime::parse_from_str(&text, format) {
            let time = now.timezone().from_local_datetime(&time).single();
            let advice = "the local clock skips or repeats this time; add an offset such as +01:00";
            return time.map(|time| time.timestamp_millis()).ok_or(advice);
        }
    }
    Err(EXAMPLES)
}

/// Parses seconds, milliseconds, microseconds or nanoseconds since 1970, which their number of digits tells apart.
fn parse_unix(text: &str) -> Option<i64> {
    let text = text.strip_prefix('@').unwrap_or(text);
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = format!("{whole}{fraction}000");
    let is_valid =
        matches!(whole.len(), 10 | 13 | 16 | 19) && digits.bytes().all(|byte| byte.is_ascii_digit());
    // The first 13 digits are the milliseconds.
    if is_valid { digits[..13].parse().ok() } else { None }
}

/// Rewrites a date with the name of a month or a time zone, as `date` prints it in English, with numbers.
fn reorder_date(text: &str) -> Result<Option<String>, &'static str> {
    let mut words = Vec::from_iter(text.split([' ', ',']).filter(|word| !word.is_empty()));
    words.retain(|word| word.parse::<Weekday>().is_err());
    let has_zone_name =
        words.last().is_some_and(|word| word.len() > 2 && word.chars().all(char::is_alphabetic));

    let mut take =
        |test: fn(&str) -> bool| words.iter().position(|word| test(word)).map(|at| words.remove(at));
    let date = if let Some(month) = take(|word| word.parse::<Month>().is_ok()) {
        let year = take(|word| word.len() == 4 && word.parse::<u16>().is_ok()).ok_or(EXAMPLES)?;
        let day = take(|word| word.len() <= 2 && word.parse::<u8>().is_ok()).ok_or(EXAMPLES)?;
        format!("{year}-{}-{day}", month.parse::<Month>().map_or(0, |month| month.number_from_month()))
    } else if let Some(date) =
        take(|word| word.len() == 10 && word.find('-') == Some(4)).filter(|_| has_zone_name)
    {
        date.into()
    } else {
        return Ok(None);
    };

    let clock = take(|word| word.contains(':')).ok_or(EXAMPLES)?;
    let half = take(|word| matches!(word, "am" | "pm"));
    let text = format!("{date} {clock} {}", half.unwrap_or_default());
    let parse = |clock| NaiveDateTime::parse_from_str(text.trim(), &format!("%F {clock}")).ok();
    let time = ["%T%.f", "%R", "%I:%M:%S %p", "%I:%M %p"].into_iter().find_map(parse).ok_or(EXAMPLES)?;

    let offset = match words[..] {
        [] => String::new(),
        [zone] | [zone, _] if zone.starts_with(['+', '-']) => zone.into(),
        [zone] => zone_offset(zone, time)
            .ok_or("the name of this time zone is unknown or not unique; write an offset such as +01:00")?,
        _ => return Err(EXAMPLES),
    };
    Ok(Some(format!("{time}{offset}")))
}

/// Returns the offset for the abbreviation of a time zone. If several zones use it, the local one decides.
fn zone_offset(name: &str, time: NaiveDateTime) -> Option<String> {
    let (_, offsets) = ZONES.iter().find(|(names, _)| names.split(' ').any(|known| known == name))?;
    let local = Local.from_local_datetime(&time).latest().map(|time| time.offset().to_string());
    if offsets.contains(' ') {
        local.filter(|local| offsets.contains(local))
    } else {
        Some((*offsets).into())
    }
}

/// Formats a Unix time.
pub fn utc(time_ms: u64) -> String {
    let time = i64::try_from(time_ms).ok().and_then(DateTime::from_timestamp_millis);
    time.unwrap_or_default().to_rfc3339_opts(SecondsFormat::Millis, true)
}

pub fn to_json(mark: Mark) -> Value {
    json!({"revision": mark.revision, "term": mark.term, "index": mark.index, "time": utc(mark.time_ms)})
}

/// Describes a restored state, as text and as JSON.
pub fn describe(span: &Span, mark: Mark) -> (String, Value) {
    let Mark { revision, index, time_ms, .. } = mark;
    let timeline = span.timeline;
    let mut json = to_json(mark);
    json["timeline"] = timeline.into();
    (format!("revision {revision} of {} (timeline {timeline}, index {index})", utc(time_ms)), json)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_accepted_as_people_type_them() {
        let now = DateTime::parse_from_rfc3339("2026-03-01T17:15:00+01:00").unwrap();
        for text in [
            "2026-03-01T16:00:00Z",
            "2026-03-01T11:00:00.000-05:00",
            "2026-03-01 16:00 UTC",
            " 2026-03-01 17:00",
            "17:00",
            "today 17:00",
            "15m ago",
            "15 minutes ago",
            "15m",
            "-15m",
            "Sun 2026-03-01 17:00:00 CET",
            "2026-03-01 16:00:00.000 +0000 UTC",
            "1772380800",
            "@1772380800.000",
            "1772380800000",
            "Sun Mar  1 16:00:00 UTC 2026",
            "Sun Mar  1 05:00:00 PM CET 2026",
            "Sun 01 Mar 2026 11:00:00 AM EST",
            "Sun Mar  1 13:00:00 -03 2026",
            "Sun Mar  1 17:00:00 2026",
            "Sun, 01 Mar 2026 18:00:00 +0200",
            "2026-03-01T17:00:00,000000000+01:00",
        ] {
            assert_eq!(
                parse(text, &now).map(|ms| utc(ms as u64)).as_deref(),
                Ok("2026-03-01T16:00:00.000Z"),
                "{text}"
            );
        }
        assert_eq!(parse("Yesterday 17:15", &now), parse("24h ago", &now));
        for text in [
            "",
            "0",
            "20260301",
            "20260301170000",
            "Sun Mar 1 17:00:00 XYZ 2026",
            "15",
            "ago",
            "01/03/2026 17:00",
            "01-03-26 17:00",
            "2026-02-30",
            "17:00 CET",
            "5:00 pm",
        ] {
            assert!(parse(text, &now).is_err(), "{text}");
        }
    }
}
