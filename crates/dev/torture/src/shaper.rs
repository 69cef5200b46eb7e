//! Delay and low bandwidth between members. Packets pass through a TUN device, because many kernels lack `netem`.
use std::collections::HashMap;
use std::fs::File;
use std::io::{Read, Write};
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

use cluster::Lived;
use cluster::lived::{ROUND_TRIP, Trait};
use parking_lot::Mutex;

use crate::{Result, network, sandbox};

pub const DEVICE: &str = "shaper";
pub const TUN: &str = "/dev/net/tun";
const ROUTING_TABLE: u32 = 100;
const MTU_BYTES: usize = 1500;

/// The properties of the affected links. Those of one sender share the bandwidth.
#[derive(Clone, Copy)]
pub enum Shape {
    Delay { round_trip_ms: u64 },
    Bandwidth { kbit_per_second: u64 },
}

impl Shape {
    /// Returns when a packet arrives if the previous one arrives at `previous`, or `None` if the queue is full.
    fn arrival(self, now: Instant, previous: Instant, bytes: usize) -> Option<Instant> {
        match self {
            Shape::Delay { round_trip_ms } => Some(now + Duration::from_millis(round_trip_ms) / 2),
            Shape::Bandwidth { kbit_per_second } => {
                let time_for = |bytes: usize| Duration::from_micros(bytes as u64 * 8000 / kbit_per_second);
                let queue_max = Duration::from_millis(50) + time_for(4 * MTU_BYTES);
                (previous <= now + queue_max).then(|| previous.max(now) + time_for(bytes))
            }
        }
    }
}

/// A shape, and the pairs of members whose links have it in both directions.
type Fault = Option<(Shape, Vec<[usize; 2]>)>;

/// The distance between all members, and a fault on top of it. A sandbox can have one.
pub struct Shaper {
    /// The time in one direction.
    distance: Duration,
    fault: Arc<Mutex<Fault>>,
}

impl Shaper {
    pub fn new(lived: &Lived) -> Result<Shaper> {
        let distance = if lived.has(Trait::Distant) { ROUND_TRIP / 2 } else { Duration::ZERO };
        let shaper = Shaper { distance, fault: Arc::default() };
        if !distance.is_zero() {
            let pairs = (0..lived.members()).flat_map(|a| (0..a).map(move |b| [a, b]));
            shaper.divert(&Vec::from_iter(pairs))?;
        }
        Ok(shaper)
    }

    /// Shapes the links between these members until [`Shaper::heal`]. Works once.
    pub fn impair(&self, shape: Shape, links: &[[usize; 2]]) -> Result {
        *self.fault.lock() = Some((shape, links.to_vec()));
        if self.distance.is_zero() { self.divert(links) } else { Ok(()) }
    }

    pub fn heal(&self) -> Result {
        *self.fault.lock() = None;
        if self.distance.is_zero() {
            sandbox::run(&format!("ip route flush table {ROUTING_TABLE}"))
        } else {
            Ok(())
        }
    }

    /// Routes the packets of these links through the device.
    fn divert(&self, links: &[[usize; 2]]) -> Result {
        let device = Arc::new(open_device().map_err(|error| format!("{TUN}: {error}"))?);
        let distance = self.distance;
        let fault = Arc::clone(&self.fault);
        std::thread::spawn(move || forward(&device, distance, &fault));
        for name in ["all", DEVICE] {
            std::fs::write(format!("/proc/sys/net/ipv4/conf/{name}/rp_filter"), "0")?;
        }
        let mut script = format!("link set {DEVICE} up txqueuelen 5000\n");
        for (from, to) in links.iter().flat_map(|&[a, b]| [(a, b), (b, a)]) {
            script +=
                &format!("rule add iif m{} to {} table {ROUTING_TABLE}\n", from + 1, network::address(to));
        }
        script += &format!("route add default dev {DEVICE} table {ROUTING_TABLE}\n");
        sandbox::output(cluster::process::command("ip").args(["-batch", "-"]), &script).map(drop)
    }
}

fn forward(device: &Arc<File>, distance: Duration, fault: &Mutex<Fault>) {
    let mut queues = HashMap::new();
    let mut buffer = [0; MTU_BYTES];
    while let Ok(bytes) = device.as_ref().read(&mut buffer) {
        let ip_version = buffer[0] >> 4;
        let source_host = buffer[15];
        let target_host = buffer[19];
        let now = Instant::now();
        if ip_version != 4 {
            continue;
        }
        let is_own_link = |link: &[usize; 2]| {
            let hosts = link.map(|member| network::address(member).octets()[3]);
            hosts.contains(&source_host) && hosts.contains(&target_host)
        };
        let shape =
            fault.lock().as_ref().filter(|(_, links)| links.iter().any(is_own_link)).map(|(shape, _)| *shape);

        // Packets on a healthy link do not wait behind those on an impaired one.
        let (queue, previous) = queues
            .entry((source_host, shape.is_some()))
            .or_insert_with(|| (spawn_queue(Arc::clone(device)), now));
        if let Some(arrival) = shape.map_or(Some(now), |shape| shape.arrival(now, *previous, bytes)) {
            *previous = arrival;
            let _ = queue.send((arrival + distance, buffer[..bytes].to_vec()));
        }
    }
}

/// Returns a queue that gives each packet back to the kernel at its time.
fn spawn_queue(device: Arc<File>) -> Sender<(Instant, Vec<u8>)> {
    let (queue, packets) = channel::<(Instant, Vec<u8>)>();
    std::thread::spawn(move || {
        for (arrival, packet) in packets {
            std::thread::sleep(arrival.saturating_duration_since(Instant::now()));
            // TCP repeats a packet that the kernel refuses.
            let _ = device.as_ref().write_all(&packet);
        }
    });
    queue
}

#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "libc has no safe interface for TUN devices")]
fn open_device() -> std::io::Result<File> {
    use std::os::fd::AsRawFd;

    let file = File::options().read(true).write(true).open(TUN)?;
    let mut request = [0; size_of::<libc::ifreq>()];
    request[..DEVICE.len()].copy_from_slice(DEVICE.as_bytes());
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&((libc::IFF_TUN | libc::IFF_NO_PI) as u16).to_ne_bytes());
    // SAFETY: This request reads and writes one `ifreq`, and the buffer has that size.
    if unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) } < 0 {
        return Err(std::io::Error::last_os_error());
    }
    Ok(file)
}

#[cfg(not(target_os = "linux"))]
fn open_device() -> std::io::Result<File> {
    Err(std::io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_low_bandwidth_queues_and_drops_packets() {
        let now = Instant::now();
        let after = |ms| now + Duration::from_millis(ms);
        let narrow = Shape::Bandwidth { kbit_per_second: 8000 };
        assert_eq!(narrow.arrival(now, after(10), 1000), Some(after(11)));
        assert_eq!(narrow.arrival(now, after(100), 1000), None);
        assert_eq!(Shape::Delay { round_trip_ms: 600 }.arrival(now, after(299), 1000), Some(after(300)));
    }
}
