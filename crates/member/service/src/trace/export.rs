//! Sends spans to the collector, with OTLP over gRPC.
//!
//! The SDK queues ended spans, drops them if its queue is full, and exports batches on a thread of its own. It also
//! reads the variables `OTEL_BSP_*` and `OTEL_EXPORTER_OTLP_*`.

use std::error::Error;
use std::net::Ipv6Addr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use logging as log;
use opentelemetry::KeyValue;
use opentelemetry_otlp::{RetryPolicy, WithExportConfig, WithTonicConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::resource::EnvResourceDetector;
use opentelemetry_sdk::trace::{Sampler, SdkTracerProvider, SpanData, SpanExporter};
use settings::Tracing;
use tokio::runtime::{Builder, Runtime};

/// Time within which the collector must take the last spans when the member stops.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The port of a gRPC target that names none.
const DEFAULT_PORT: u16 = 443;

/// Starts the threads that export the spans of the returned provider. They connect when the first batch is due.
pub fn start(config: &Tracing) -> Result<SdkTracerProvider, Box<dyn Error>> {
    let runtime = Builder::new_multi_thread().worker_threads(1).thread_name("otlp").enable_all().build()?;
    let otlp = match client(&runtime, &config.address) {
        Ok(otlp) => otlp,
        Err(error) => {
            // Dropping a runtime blocks, and the caller must not block.
            runtime.shutdown_background();
            return Err(error);
        }
    };

    let instance = Some(config.instance_id.clone()).filter(|id| !id.is_empty());
    let resource = Resource::builder_empty()
        .with_detector(Box::new(EnvResourceDetector::new()))
        .with_service_name(config.service_name.clone())
        .with_attributes(instance.map(|id| KeyValue::new("service.instance.id", id)));

    let exporter = Exporter { otlp, runtime, address: config.address.clone(), is_failing: false.into() };
    // Only spans that are sampled reach the SDK.
    let provider = SdkTracerProvider::builder().with_sampler(Sampler::AlwaysOn);
    Ok(provider.with_resource(resource.build()).with_batch_exporter(exporter).build())
}

/// Exports the spans that have ended, and stops the threads.
pub fn close(provider: &SdkTracerProvider) {
    if provider.shutdown_with_timeout(CLOSE_TIMEOUT).is_err() {
        log::warning!("stopped before all traces were exported", "timeout" = CLOSE_TIMEOUT);
    }
}

/// Converts a target in the name syntax of gRPC to a URL. The name server in `dns://server/host` is ignored.
fn url_of(target: &str) -> String {
    let address = match target.split_once(':') {
        Some(("unix", path)) => return format!("unix://{}", path.strip_prefix("//").unwrap_or(path)),
        Some(("unix-abstract", name)) => return format!("unix://\0{name}"),
        Some(("dns" | "passthrough", rest)) => rest.rsplit('/').next().unwrap_or(rest),
        _ => target,
    };
    match address.rsplit_once(':') {
        _ if address.parse::<Ipv6Addr>().is_ok() => format!("http://[{address}]:{DEFAULT_PORT}"),
        Some(("", port)) => format!("http://localhost:{port}"),
        Some(_) if !address.ends_with(']') => format!("http://{address}"),
        _ => format!("http://{address}:{DEFAULT_PORT}"),
    }
}

fn client(runtime: &Runtime, target: &str) -> Result<opentelemetry_otlp::SpanExporter, Box<dyn Error>> {
    let _context = runtime.enter();
    let url = url_of(target);
    let builder = opentelemetry_otlp::SpanExporter::builder().with_tonic().with_endpoint(&url);
    let builder = super::channel::configure(builder, &url)?;
    // With retries, a collector that is not running would delay the stop.
    Ok(builder.with_retry_policy(RetryPolicy::disabled()).build()?)
}

/// Runs the OTLP client for the SDK, whose thread has no tokio runtime, and logs when exports begin and cease to fail.
#[derive(Debug)]
struct Exporter {
    otlp: opentelemetry_otlp::SpanExporter,
    /// Serves the connection. It outlives the event loops of the member, for the last batch.
    runtime: Runtime,
    address: String,
    is_failing: AtomicBool,
}

impl SpanExporter for Exporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let result = self.runtime.block_on(self.otlp.export(batch));
        let was_failing = self.is_failing.swap(result.is_err(), Ordering::Relaxed);
        match (&result, was_failing) {
            (Err(error), false) => log::warning!(
                "failed to export traces; spans are dropped until the collector takes them",
                "address" = &self.address,
                "error" = error.to_string()
            ),
            (Ok(()), true) => log::info!("exporting traces again", "address" = &self.address),
            _ => {}
        }
        result
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.otlp.set_resource(resource);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_forms_of_a_grpc_target_are_understood() {
        for (target, url) in [
            ("otel:4317", "http://otel:4317"),
            (":4317", "http://localhost:4317"),
            ("passthrough:///otel:4317", "http://otel:4317"),
            ("passthrough:///:4317", "http://localhost:4317"),
            ("dns:otel:4317", "http://otel:4317"),
            ("dns:///[::1]:4317", "http://[::1]:4317"),
            ("dns://server:53/otel", "http://otel:443"),
            ("[::1]", "http://[::1]:443"),
            ("::1", "http://[::1]:443"),
            ("unix:otel.sock", "unix://otel.sock"),
            ("unix:///otel.sock", "unix:///otel.sock"),
            ("unix-abstract:otel", "unix://\0otel"),
        ] {
            assert_eq!(url_of(target), url);
        }
    }
}
