//! Log lines on stderr, in the console format of etcd's logger.

use std::time::SystemTime;

use serde_json::Value;

/// Writes a line with level `info`.
pub fn info(caller: &str, msg: &str, fields: &[(&str, Value)]) {
    line("info", caller, msg, fields);
}

/// Writes a line with level `warn`.
pub fn warn(caller: &str, msg: &str, fields: &[(&str, Value)]) {
    line("warn", caller, msg, fields);
}

/// Writes a line with level `error`.
pub fn error(caller: &str, msg: &str, fields: &[(&str, Value)]) {
    line("error", caller, msg, fields);
}

fn line(level: &str, caller: &str, msg: &str, fields: &[(&str, Value)]) {
    let now = golang::local_rfc3339(SystemTime::now());
    let mut text = format!("{now}\t{level}\t{caller}\t{msg}");
    if !fields.is_empty() {
        let fields: Vec<String> =
            fields.iter().map(|(name, value)| format!("\"{name}\": {}", to_spaced_json(value))).collect();
        text += &format!("\t{{{}}}", fields.join(", "));
    }
    eprintln!("{text}");
}

/// JSON with a blank after each comma.
fn to_spaced_json(value: &Value) -> String {
    match value {
        Value::Array(items) => {
            format!("[{}]", items.iter().map(to_spaced_json).collect::<Vec<_>>().join(", "))
        }
        value => value.to_string(),
    }
}
