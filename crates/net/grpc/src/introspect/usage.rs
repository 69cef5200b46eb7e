//! The resources that this process uses, read from `/proc`.

use std::fs;

/// Clock ticks per second in `/proc` (`USER_HZ`).
const TICKS_PER_SECOND: f64 = 100.0;

/// The values of the metrics `process_*`. A value is `None` if it cannot be read.
pub struct Usage {
    /// User and system time.
    pub cpu_seconds: Option<f64>,
    /// The start of the process, since the Unix epoch.
    pub start_seconds: Option<f64>,
    /// Size of the address space.
    pub virtual_bytes: Option<f64>,
    /// Soft limit of the address space.
    pub virtual_bytes_max: Option<f64>,
    /// Resident memory.
    pub resident_bytes: Option<f64>,
    /// Number of threads.
    pub threads: Option<f64>,
    /// Open file descriptors.
    pub descriptors: Option<f64>,
    /// Soft limit of file descriptors.
    pub descriptors_max: Option<f64>,
    /// Received and sent bytes of the network namespace.
    pub network_bytes: Option<(u64, u64)>,
}

impl Usage {
    /// Returns the current values.
    pub fn read() -> Usage {
        let stat = stat();
        let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();
        Usage {
            cpu_seconds: stat.map(|stat| (stat.user_ticks + stat.system_ticks) / TICKS_PER_SECOND),
            start_seconds: stat.map(|stat| boot_time() + stat.start_ticks / TICKS_PER_SECOND),
            virtual_bytes: stat.map(|stat| stat.virtual_bytes),
            virtual_bytes_max: limit(&limits, "Max address space"),
            resident_bytes: stat.map(|stat| stat.resident_pages * rustix::param::page_size() as f64),
            threads: stat.map(|stat| stat.threads),
            descriptors: fs::read_dir("/proc/self/fd").ok().map(|open| open.count().saturating_sub(1) as f64),
            descriptors_max: limit(&limits, "Max open files"),
            network_bytes: parse_network_bytes(
                &fs::read_to_string("/proc/self/net/netstat").unwrap_or_default(),
            ),
        }
    }
}

#[derive(Clone, Copy)]
struct Stat {
    user_ticks: f64,
    system_ticks: f64,
    threads: f64,
    start_ticks: f64,
    virtual_bytes: f64,
    resident_pages: f64,
}

fn stat() -> Option<Stat> {
    let text = fs::read_to_string("/proc/self/stat").ok()?;
    // The name in parentheses may contain spaces and parentheses. The third field follows after the last parenthesis.
    let after_name = text.rsplit_once(')')?.1;
    let fields: Vec<f64> =
        after_name.split_whitespace().skip(1).map(|field| field.parse().unwrap_or(0.0)).collect();

    // The numbers are those of proc(5). `fields` begins with the fourth.
    let field = |number: usize| fields.get(number - 4).copied();
    Some(Stat {
        user_ticks: field(14)?,
        system_ticks: field(15)?,
        threads: field(20)?,
        start_ticks: field(22)?,
        virtual_bytes: field(23)?,
        resident_pages: field(24)?,
    })
}

fn boot_time() -> f64 {
    let text = fs::read_to_string("/proc/stat").unwrap_or_default();
    text.lines().find_map(|l| l.strip_prefix("btime ")?.trim().parse().ok()).unwrap_or(0.0)
}

/// Returns the soft limit in a row of `/proc/self/limits`.
#[allow(clippy::cast_precision_loss)]
fn limit(text: &str, row: &str) -> Option<f64> {
    let rest = text.lines().find_map(|l| l.strip_prefix(row))?;
    match rest.split_whitespace().next()? {
        "unlimited" => Some(u64::MAX as f64),
        number => number.parse().ok(),
    }
}

/// Returns the received and the sent bytes from the two lines that begin with `IpExt:`.
fn parse_network_bytes(text: &str) -> Option<(u64, u64)> {
    let mut lines = text.lines().filter_map(|l| l.strip_prefix("IpExt:"));
    let names = lines.next()?;
    let values = lines.next()?;
    let value = |name: &str| {
        let at = names.split_whitespace().position(|n| n == name)?;
        values.split_whitespace().nth(at)?.parse().ok()
    };
    Some((value("InOctets")?, value("OutOctets")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_and_network_traffic_are_parsed() {
        let limits = "Limit  Soft Hard Units\nMax open files            1024     4096    files\nMax address space         unlimited            unlimited            bytes\n";
        assert_eq!(limit(limits, "Max open files"), Some(1024.0));
        assert_eq!(limit(limits, "Max address space"), Some(1.8446744073709552e19));
        assert_eq!(
            parse_network_bytes("TcpExt: a\nTcpExt: 1\nIpExt: X InOctets OutOctets\nIpExt: 1 20 30\n"),
            Some((20, 30))
        );
    }

    #[test]
    fn stat_of_this_process_has_plausible_values() {
        let stat = stat().unwrap();
        assert!(stat.resident_pages > 100.0 && stat.threads >= 1.0 && stat.start_ticks > 0.0);
        assert!(boot_time() > 1e9);
    }
}
