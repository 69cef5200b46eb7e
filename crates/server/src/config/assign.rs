//! Parses the value of a flag or an environment variable.
use std::collections::BTreeSet;

use golang::{NumberError, Url, quote};

use super::EmulatedVersion;
use super::flags::{Draft, Field, Flag, Group};

/// Sets the field of a flag. The error is the text that Go prints after `invalid value … for …: `.
pub(super) fn assign(draft: &mut Draft, flag: &Flag, text: &str) -> Result<(), String> {
    let number_error =
        |error: NumberError| if error.is_out_of_range { "value out of range" } else { "parse error" };
    match &flag.field {
        Field::Bool(at) => *at(draft) = golang::parse_bool(text).map_err(number_error)?,
        Field::Uint(at) | Field::Uint64(at) => {
            *at(draft) = golang::parse_uint(text, 0).map_err(number_error)?
        }
        Field::Uint32(at) => *at(draft) = uint32(text)?,
        Field::Int(at) | Field::Int64(at) => *at(draft) = golang::parse_int(text, 0).map_err(number_error)?,
        Field::Duration(at) if flag.group == Group::Backup => {
            let duration = golang::parse_long_duration(text).ok();
            *at(draft) = duration.ok_or("parse error; write a duration such as 10s, 12h or 7d")?;
        }
        Field::Duration(at) => *at(draft) = golang::parse_duration(text).map_err(|_| "parse error")?,
        Field::Text(at) => *at(draft) = text.into(),
        Field::Choice(at, words) => *at(draft) = choice(flag.name, words, text)?,
        Field::List(at) => *at(draft) = text.split(',').map(Into::into).collect(),
        Field::Pairs(_) if text.is_empty() => {}
        Field::Pairs(at) => at(draft).push(text.into()),
        Field::Set(at) => *at(draft) = set(text),
        Field::Origins(at) => *at(draft) = origins(text)?,
        // As in etcd, an empty value keeps the default.
        Field::Urls(_) if text.is_empty() => {}
        Field::Urls(at) => *at(draft) = Url::parse_list(text)?,
        Field::Gates => draft.config.features.set(text)?,
        Field::Emulated => set_emulated_version(draft, text)?,
        Field::Ignored => {}
    }
    Ok(())
}

fn uint32(text: &str) -> Result<u32, String> {
    let number = golang::parse_uint(text, 0)?;
    u32::try_from(number)
        .map_err(|_| format!("strconv.ParseUint: parsing {}: value out of range", quote(text)))
}

fn choice(name: &str, words: &[&str], text: &str) -> Result<String, String> {
    // In etcd, only this flag accepts a list, and only its error contains the value.
    if name == "v2-deprecation" {
        let invalid = text.split(',').find(|word| !words.contains(word) && *word != super::check::V2_NOT_YET);
        return invalid.map_or(Ok(text.into()), |word| Err(format!("invalid value {}", quote(word))));
    }
    if words.contains(&text) { Ok(text.into()) } else { Err("invalid value".into()) }
}

/// Splits a text at commas. Sorts the parts and removes duplicates.
pub(super) fn set(text: &str) -> Vec<String> {
    let mut all: Vec<String> = text.split(',').map(Into::into).collect();
    all.sort();
    all.dedup();
    all
}

/// Parses `*` or a list of URLs.
pub(super) fn origins(text: &str) -> Result<Vec<String>, String> {
    if text == "*" {
        return Ok(vec!["*".into()]);
    }
    let origins = text.split(',').map(origin).collect::<Result<BTreeSet<String>, String>>()?;
    Ok(origins.into_iter().collect())
}

/// Parses the origin of a web page as Go etcd does. An extension or a desktop program has another scheme, and no port.
fn origin(text: &str) -> Result<String, String> {
    let is_of_program = |scheme: &str| {
        let is_scheme = scheme.starts_with(|c: char| c.is_ascii_alphabetic());
        is_scheme && !["http", "https", "unix", "unixs"].contains(&scheme.to_ascii_lowercase().as_str())
    };
    let text = text.trim();
    match text.split_once("://") {
        Some((scheme, host)) if is_of_program(scheme) && host.contains('/') => {
            Err(format!("URL must not contain a path: {text}"))
        }
        Some((scheme, _)) if is_of_program(scheme) => Ok(text.to_owned()),
        _ => Ok(Url::parse(text)?.to_string()),
    }
}

pub(super) fn set_emulated_version(draft: &mut Draft, text: &str) -> Result<(), String> {
    let release = golang::Release::parse(text).or_else(|| golang::Release::parse(&format!("{text}.0")));
    draft.emulated_version = Some(match release.map(|release| release.minor) {
        Some(5) => EmulatedVersion::V3_5,
        Some(6) => EmulatedVersion::V3_6,
        Some(7) => EmulatedVersion::V3_7,
        _ => return Err("must be 3.5, 3.6 or 3.7, or one of their releases, such as 3.5.16".into()),
    });
    draft.config.emulated_patch = release.map_or(0, |release| release.patch);
    Ok(())
}
