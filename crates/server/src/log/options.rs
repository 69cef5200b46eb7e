//! Settings of the log.

use super::{Format, Level, Rotation};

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

/// Reads `--log-rotation-config-json`.
pub fn rotation(json: &str) -> Result<Rotation, String> {
    let value: serde_json::Value = serde_json::from_str(json).map_err(|e| {
        let reason = if json.trim().is_empty() || e.is_eof() {
            "unexpected end of JSON input".to_string()
        } else {
            e.to_string()
        };
        format!("improperly formatted log rotation config: {reason}")
    })?;
    let number = |key: &str| {
        match value.get(key) {
        None | Some(serde_json::Value::Null) => Ok(0),
        Some(v) => v.as_u64().ok_or_else(|| {
            let kind = match v {
                serde_json::Value::String(_) => "string".into(),
                serde_json::Value::Bool(_) => "bool".into(),
                serde_json::Value::Array(_) => "array".into(),
                serde_json::Value::Object(_) => "object".into(),
                number => format!("number {number}"),
            };
            format!(
                "invalid log rotation config: json: cannot unmarshal {kind} into Go struct field logRotationConfig.Logger.{key} of type int"
            )
        }),
    }
    };
    Ok(Rotation {
        max_size_mb: number("maxsize")?,
        max_age_days: number("maxage")?,
        max_backups: number("maxbackups")?,
    })
}
