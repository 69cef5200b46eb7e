//! The page `/proxy/metrics`.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use grpc::introspect::usage::Usage;
use grpc::status::Code;
use proto::methods::{Kind, Method};

use super::Proxy;

const CODES: usize = Code::Unauthenticated as usize + 1;

/// Counters of calls, by method.
pub struct Metrics(Vec<MethodCounters>);

#[derive(Default)]
struct MethodCounters {
    started: AtomicU64,
    handled: [AtomicU64; CODES],
}

impl Metrics {
    pub fn new() -> Metrics {
        Metrics(Method::ALL.iter().map(|_| MethodCounters::default()).collect())
    }

    pub fn count_started(&self, method: Method) {
        self.0[method as usize].started.fetch_add(1, Relaxed);
    }

    pub fn count_handled(&self, method: Method, code: Code) {
        self.0[method as usize].handled[code as usize].fetch_add(1, Relaxed);
    }
}

/// Returns the metrics in the text format of Prometheus.
pub fn page(proxy: &Proxy) -> String {
    let mut page = String::new();
    let mut family = |name: &str, kind: &str, help: &str, samples: Vec<(String, u64)>| {
        page += &format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
        page.extend(samples.iter().map(|(labels, value)| format!("{name}{labels} {value}\n")));
    };

    let mut started = Vec::new();
    let mut handled = Vec::new();
    for (method, counters) in Method::ALL.into_iter().zip(&proxy.metrics.0) {
        let labels = labels(method);
        started.push((format!("{{{labels}}}"), counters.started.load(Relaxed)));
        for (number, count) in (0..).zip(&counters.handled) {
            let code = Code::from_number(number);
            let count = count.load(Relaxed);
            if count > 0 || code == Code::Ok {
                handled.push((format!("{{grpc_code=\"{}\",{labels}}}", code.name()), count));
            }
        }
    }
    family("grpc_server_started_total", "counter", "Calls that clients have started.", started);
    family("grpc_server_handled_total", "counter", "Calls that have ended.", handled);

    let (watchers, feeds) = proxy.watches.counts();
    let coalescing = watchers.saturating_sub(feeds);
    let coalesced = proxy.watches.coalesced_responses();
    for (name, kind, help, value) in [
        ("balsa_proxy_watchers", "gauge", "Watchers of clients.", watchers),
        ("balsa_proxy_upstream_watchers", "gauge", "Watchers of this proxy on members.", feeds),
        ("etcd_grpc_proxy_watchers_coalescing_total", "gauge", "Watchers that sharing saves.", coalescing),
        (
            "etcd_grpc_proxy_events_coalescing_total",
            "counter",
            "Responses that sharing has saved.",
            coalesced,
        ),
        ("etcd_grpc_proxy_cache_keys_total", "gauge", "Always 0; there is no cache.", 0),
        ("etcd_grpc_proxy_cache_hits_total", "gauge", "Always 0; there is no cache.", 0),
        ("etcd_grpc_proxy_cache_misses_total", "gauge", "Always 0; there is no cache.", 0),
    ] {
        family(name, kind, help, vec![(String::new(), value as u64)]);
    }

    let budgets = &proxy.budgets;
    let used = [
        ("calls", &budgets.calls),
        ("responses", &budgets.responses),
        ("windows", &budgets.windows),
        ("watchers", &budgets.watchers),
        ("events", &budgets.events),
    ];
    let used = used.map(|(name, budget)| (format!("{{budget=\"{name}\"}}"), budget.used_bytes() as u64));
    family("balsa_proxy_budget_used_bytes", "gauge", "Memory that counts towards a budget.", used.into());
    let reached =
        budgets.refusals.counts().into_iter().map(|(name, count)| (format!("{{limit=\"{name}\"}}"), count));
    family(
        "balsa_limit_reached_total",
        "counter",
        "Requests refused and connections closed.",
        reached.collect(),
    );

    page.extend(process_families());
    page
}

fn process_families() -> impl Iterator<Item = String> {
    let usage = Usage::read();
    let (received, sent) = usage.network_bytes.map(|(received, sent)| (received as f64, sent as f64)).unzip();
    let families = [
        ("process_cpu_seconds_total", "User and system CPU time.", usage.cpu_seconds),
        ("process_start_time_seconds", "Start, since the Unix epoch.", usage.start_seconds),
        ("process_virtual_memory_bytes", "Size of the address space.", usage.virtual_bytes),
        ("process_virtual_memory_max_bytes", "Limit of the address space.", usage.virtual_bytes_max),
        ("process_resident_memory_bytes", "Resident memory.", usage.resident_bytes),
        ("process_open_fds", "Open file descriptors.", usage.descriptors),
        ("process_max_fds", "Limit of file descriptors.", usage.descriptors_max),
        ("process_network_receive_bytes_total", "Bytes received over the network.", received),
        ("process_network_transmit_bytes_total", "Bytes sent over the network.", sent),
    ];
    families.into_iter().filter_map(|(name, help, value)| {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        Some(format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {}\n", value?))
    })
}

fn labels(method: Method) -> String {
    let info = method.info();
    let kind = match info.kind {
        Kind::Unary => "unary",
        Kind::ServerStream => "server_stream",
        Kind::BidiStream => "bidi_stream",
    };
    format!("grpc_method=\"{}\",grpc_service=\"{}\",grpc_type=\"{kind}\"", info.name, info.service)
}
