//! Settings of the log.

use std::path::Path;

use serde_json::Value;

use super::{Format, Level, Line, Rotation};
use crate::output::rotate::{Settings, regular_file};

/// Settings of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Lowest level that is written.
    pub level: Level,
    /// Format of the lines.
    pub format: Format,
    /// `default`, `stderr`, `stdout`, `systemd/journal` or paths of files.
    pub outputs: Vec<String>,
    /// Rotate the log file. There must be only one.
    pub rotate: bool,
    /// Limits of the rotation as JSON.
    pub rotation_json: String,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            level: Level::Info,
            format: Format::Json,
            outputs: vec!["default".into()],
            rotate: false,
            rotation_json:
                r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#
                    .into(),
        }
    }
}

impl Options {
    /// Returns a warning for each setting that has no effect. The outputs must be open.
    pub fn warnings(&self) -> Vec<Line> {
        if !self.rotate {
            let is_set =
                !self.rotation_json.is_empty() && self.rotation_json != Options::default().rotation_json;
            let line = crate::line!(Warn, logger: "",
                "--log-rotation-config-json has no effect without --enable-log-rotation");
            return Vec::from_iter(is_set.then_some(line));
        }

        let files =
            self.outputs.iter().filter(|name| !matches!(name.as_str(), "default" | "stderr" | "stdout"));
        let never_rotated = files.filter(|name| regular_file(Path::new(name)).is_none()).map(|name| {
            crate::line!(Warn, logger: "",
                "--enable-log-rotation has no effect, because the log output is not a regular file", "output" = name)
        });
        let ignored = parse_rotation(&self.rotation_json).map(|(_, ignored)| ignored).unwrap_or_default();
        let ignored = ignored.into_iter().map(|key| {
            crate::line!(Warn, logger: "",
                "ignored a key of --log-rotation-config-json; use maxsize, maxage, maxbackups, localtime and compress",
                "key" = key)
        });
        never_rotated.chain(ignored).collect()
    }
}

/// Reads the limits in `--log-rotation-config-json`.
pub fn rotation(json: &str) -> Result<Rotation, String> {
    parse_rotation(json).map(|(settings, _)| settings.limits)
}

/// Reads `--log-rotation-config-json`. Also returns the keys that have no effect. As in Go, the case of keys is ignored.
pub fn parse_rotation(json: &str) -> Result<(Settings, Vec<String>), String> {
    let value: Value = serde_json::from_str(json).map_err(|e| {
        let reason = if json.trim().is_empty() || e.is_eof() {
            "unexpected end of JSON input".to_string()
        } else {
            e.to_string()
        };
        format!("improperly formatted log rotation config: {reason}")
    })?;

    let fields = match value {
        Value::Object(fields) => fields,
        Value::Null => Default::default(),
        _ => return Err(r#"invalid log rotation config: write an object, such as {"maxsize": 100}"#.into()),
    };

    let limits = Rotation { max_size_mb: 0, max_age_days: 0, max_backups: 0 };
    let mut settings = Settings { limits, compress: false, local_time: false };
    let mut ignored = Vec::new();
    for (key, value) in fields.into_iter().filter(|(_, value)| !value.is_null()) {
        let name = key.to_lowercase();
        let size = || value.as_u64().ok_or_else(|| type_error(&name, &value, "int"));
        // As in etcd, a negative age or count means no limit.
        let limit = || if value.as_i64().is_some_and(i64::is_negative) { Ok(0) } else { size() };
        let flag = || value.as_bool().ok_or_else(|| type_error(&name, &value, "bool"));
        match name.as_str() {
            "maxsize" => settings.limits.max_size_mb = size()?,
            "maxage" => settings.limits.max_age_days = limit()?,
            "maxbackups" => settings.limits.max_backups = limit()?,
            "localtime" => settings.local_time = flag()?,
            "compress" => settings.compress = flag()?,
            _ => ignored.push(key),
        }
    }
    Ok((settings, ignored))
}

/// Returns etcd's text for a value of the wrong type.
fn type_error(key: &str, value: &Value, expected: &str) -> String {
    let kind = match value {
        Value::String(_) => "string".into(),
        Value::Bool(_) => "bool".into(),
        Value::Array(_) => "array".into(),
        Value::Object(_) => "object".into(),
        number if expected == "int" => format!("number {number}"),
        _ => "number".into(),
    };
    format!(
        "invalid log rotation config: json: cannot unmarshal {kind} into Go struct field logRotationConfig.Logger.{key} of type {expected}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_the_rotation_are_read_in_any_case() {
        let json = r#"{"MaxSize": 5, "maxAge": -1, "MAXBACKUPS": 2, "Compress": true, "localtime": true, "max_age": 3}"#;
        let limits = Rotation { max_size_mb: 5, max_age_days: 0, max_backups: 2 };
        let settings = Settings { limits, compress: true, local_time: true };
        assert_eq!(parse_rotation(json), Ok((settings, vec!["max_age".to_owned()])));
    }

    #[test]
    fn values_of_the_wrong_type_are_refused() {
        let rows = [
            (
                r#"{"compress": "true"}"#,
                "string into Go struct field logRotationConfig.Logger.compress of type bool",
            ),
            (
                r#"{"maxage": 1.5}"#,
                "number 1.5 into Go struct field logRotationConfig.Logger.maxage of type int",
            ),
            ("[100]", r#"write an object, such as {"maxsize": 100}"#),
        ];
        for (json, expected) in rows {
            let error = rotation(json).unwrap_err();
            assert!(error.ends_with(expected), "{error}");
        }
    }

    #[test]
    fn settings_without_effect_cause_warnings() {
        let messages = |rotate, output: &str, json: &str| {
            let (outputs, rotation_json) = (vec![output.to_owned()], json.to_owned());
            let options = Options { rotate, outputs, rotation_json, ..Options::default() };
            options.warnings().iter().map(|line| line.message.to_string()).collect::<Vec<_>>().join("\n")
        };
        let file = tempfile::NamedTempFile::new().unwrap();
        let file = file.path().to_str().unwrap();
        assert!(Options::default().warnings().is_empty());
        assert_eq!(messages(true, file, r#"{"maxage": 1}"#), "");
        assert!(
            messages(false, file, r#"{"maxage": 1}"#).ends_with("no effect without --enable-log-rotation")
        );
        assert!(messages(true, file, r#"{"filename": "a"}"#).starts_with("ignored a key"));
        assert!(messages(true, "/dev/stdout", "{}").ends_with("is not a regular file"));
    }
}
