//! Metrics of the process, read when the page is requested.
use grpc::introspect::usage::Usage;

use super::Metrics;

/// Updates the metrics of the process. Values that cannot be read are not changed.
pub(super) fn refresh(metrics: &Metrics) {
    let usage = Usage::read();
    for (gauge, value) in [
        (&metrics.process_cpu_seconds_total, usage.cpu_seconds),
        (&metrics.process_start_time_seconds, usage.start_seconds),
        (&metrics.process_virtual_memory_bytes, usage.virtual_bytes),
        (&metrics.process_virtual_memory_max_bytes, usage.virtual_bytes_max),
        (&metrics.process_resident_memory_bytes, usage.resident_bytes),
        (&metrics.process_open_fds, usage.descriptors),
        (&metrics.process_max_fds, usage.descriptors_max),
        (&metrics.os_fd_used, usage.descriptors),
        (&metrics.os_fd_limit, usage.descriptors_max),
        (&metrics.go_threads, usage.threads),
        // Approximations for dashboards that expect a Go program.
        (&metrics.go_goroutines, usage.threads),
        (&metrics.go_memstats_alloc_bytes, usage.resident_bytes),
        (&metrics.go_memstats_heap_alloc_bytes, usage.resident_bytes),
        (&metrics.go_memstats_heap_inuse_bytes, usage.resident_bytes),
        (&metrics.go_memstats_heap_sys_bytes, usage.resident_bytes),
        (&metrics.go_memstats_sys_bytes, usage.resident_bytes),
    ] {
        if let Some(value) = value {
            gauge.set(value);
        }
    }

    if let Some((received, sent)) = usage.network_bytes {
        metrics.process_network_receive_bytes_total.set(received);
        metrics.process_network_transmit_bytes_total.set(sent);
    }
}
