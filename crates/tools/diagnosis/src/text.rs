//! Texts that findings and the output of commands have in common.
use proto::etcdserverpb::AlarmType;

/// Returns the name of an alarm type, or its number if it is unknown.
pub fn alarm_name(alarm: i32) -> String {
    AlarmType::try_from(alarm).map_or_else(|_| alarm.to_string(), |alarm| alarm.as_str_name().to_owned())
}

/// Formats a short time in seconds.
pub fn seconds(seconds: f64) -> String {
    match seconds {
        s if s >= 1.0 => format!("{s:.1} s"),
        s if s >= 0.01 => format!("{:.0} ms", s * 1000.0),
        s => format!("{:.1} ms", s * 1000.0),
    }
}

/// Formats a number per second, without a unit.
pub fn rate(per_second: f64) -> String {
    if per_second < 10.0 { format!("{per_second:.1}") } else { format!("{per_second:.0}") }
}
