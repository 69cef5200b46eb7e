//! `etcdutl migrate`

use std::path::Path;

use backend::{Backend, Bucket, schema};
use bytes::Bytes;
use cli::failure::{Failure, code};
use cli::flag::{flag, required};
use cli::{Flags, Kind};
use disk::OsDisk;
use store::Version;
use wal::Wal;

use crate::{Command, file, log};

const CALLER: &str = "cmd/migrate.rs";

pub static COMMAND: Command = Command {
    usage: "migrate",
    about: "Changes the storage version of a data directory, for another version of etcd",
    flags: &[
        required(flag("data-dir", Kind::Text, "", "data directory of a stopped member (required)")),
        required(flag("target-version", Kind::Text, "", "version X.Y of etcd, at least 3.5 (required)")),
        flag("force", Kind::Bool, "false", "set the storage version even if the migration fails"),
    ],
    run: Some(run),
    ..Command::DEFAULTS
};

fn run(flags: &Flags, _: &[Bytes]) -> Result<(), Failure> {
    let target = parse(flags.text("target-version")).map_err(Failure::args)?;
    let data_dir = Path::new(flags.text("data-dir"));
    let path = file::db(data_dir)?;
    let mut backend = file::open(&path, flags)?;

    let current = read_storage_version(&backend)?;
    if current == target {
        log::info(CALLER, "storage version up-to-date", &[("storage-version", current.short().into())]);
        return Ok(());
    }

    // A member that cannot read its log must not be prepared for another version.
    if let Err(error) = Wal::check(&OsDisk, &file::wal_dir(data_dir)) {
        log::error(CALLER, "Failed to finalize config", &[("error", error.to_string().into())]);
        return Err(Failure::new(code::GENERAL, format!("failed to read wal: {error}")));
    }

    match steps(current, target) {
        Ok(steps) => {
            for version in steps {
                set(&mut backend, version);
                let fields = [("new-storage-version", version.to_string().into())];
                log::info(CALLER, "updated storage version", &fields);
            }
        }
        Err(error) if !flags.is_on("force") => return Err(Failure::new(code::GENERAL, error)),
        Err(error) => {
            log::info(CALLER, "normal migrate failed, trying with force", &[("error", error.into())]);
            set(&mut backend, target);
            if target < Version::V3_6 {
                log::warn(CALLER, "forcefully cleared storage version", &[]);
            } else {
                let fields = [("storage-version", target.short().into())];
                log::warn(CALLER, "forcefully set storage version", &fields);
            }
        }
    }

    backend.commit().map_err(|error| file::backend_failure(&path, error))
}

fn parse(text: &str) -> Result<Version, String> {
    let [major, minor] = text.split('.').collect::<Vec<_>>()[..] else {
        return Err(format!("wrong target version format, expected \"X.Y\", got {}", golang::quote(text)));
    };

    let number = |text| {
        let number = golang::parse_int(text, 10)
            .map_err(|error| format!("failed to parse target version: {error}"))?;
        u32::try_from(number).map_err(|_| format!("failed to parse target version: {number} is out of range"))
    };

    let version = Version::new(number(major)?, number(minor)?);
    if version < Version::V3_5 {
        return Err(format!("target version \"{}\" not supported. Minimal \"3.5\"", version.short()));
    }
    Ok(version)
}

/// Returns the storage version. Databases of etcd 3.5 store no version and are recognized by their term.
fn read_storage_version(backend: &Backend) -> Result<Version, Failure> {
    let stored = backend.get(Bucket::Meta, schema::meta::STORAGE_VERSION)?;
    if let Some(version) = stored.and_then(|text| Version::parse(std::str::from_utf8(&text).ok()?)) {
        return Ok(version);
    }
    if backend.get(Bucket::Meta, schema::meta::TERM)?.is_some() {
        return Ok(Version::V3_5);
    }
    let text =
        "failed to detect storage version. Please make sure you are using data dir from etcd v3.5 and older";
    log::error(CALLER, text, &[]);
    Err(Failure::new(code::GENERAL, "missing term information"))
}

/// Returns the versions on the way from `current` to `target`, one minor version per step. The log never contains
/// anything that etcd 3.5 cannot read, so each step is possible in both directions.
fn steps(current: Version, target: Version) -> Result<Vec<Version>, String> {
    let failed = |reason: String| format!("cannot create migration plan: {reason}");
    if current.major != target.major {
        return Err(failed("changing major storage version is not supported".to_owned()));
    }
    if let Some(unknown) = [current, target].into_iter().find(|version| *version > Version::V3_7) {
        let unknown = if unknown == current { current } else { Version::new(3, Version::V3_7.minor + 1) };
        return Err(failed(format!("version \"{unknown}\" is not supported")));
    }

    let minors: Vec<u32> = if current < target {
        (current.minor + 1..=target.minor).collect()
    } else {
        (target.minor..current.minor).rev().collect()
    };
    Ok(minors.into_iter().map(|minor| Version::new(current.major, minor)).collect())
}

fn set(backend: &mut Backend, version: Version) {
    if version < Version::V3_6 {
        backend.delete(Bucket::Meta, schema::meta::STORAGE_VERSION);
    } else {
        let key = Bytes::from_static(schema::meta::STORAGE_VERSION);
        backend.put(Bucket::Meta, key, version.to_string().into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn migration_changes_one_minor_version_at_a_time() {
        let steps = |from, to| {
            steps(Version::new(3, from), Version::new(3, to))
                .map(|steps| steps.iter().map(|version| version.minor).collect::<Vec<_>>())
        };
        assert_eq!(steps(5, 7), Ok(vec![6, 7]));
        assert_eq!(steps(7, 5), Ok(vec![6, 5]));
        assert!(steps(7, 9).unwrap_err().ends_with("version \"3.8.0\" is not supported"));
        assert!(steps(9, 6).unwrap_err().ends_with("version \"3.9.0\" is not supported"));
        assert!(super::steps(Version::V3_7, Version::new(4, 0)).unwrap_err().contains("major"));
    }
}
