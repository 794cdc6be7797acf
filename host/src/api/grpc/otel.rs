//! Clients' calls as spans of OpenTelemetry's: what `--enable-distributed-tracing` asks for. Names and attributes are those
//! that etcd's calls have (otelgrpc 0.68).
//!
//! A span is made when its call is over, so that a call keeps nothing of it. It waits in a queue; what the collector does not
//! take in time is dropped. Exporting has threads of its own.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use http::{HeaderMap, HeaderName, request};
use instar_config::{DistributedTracing, limits};
use opentelemetry::propagation::{Extractor, TextMapPropagator};
use opentelemetry::trace::{Span, SpanKind, Status, Tracer, TracerProvider};
use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::{SpanExporter, WithExportConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{
    Sampler, SdkTracer, SdkTracerProvider, SpanData, SpanExporter as ExportSpans,
};
use tokio::runtime::{Builder, Runtime};

use crate::api::net::workers::ServeError;
use crate::panics;

/// gRPC's codes by their numbers, as its specification has them.
const CODES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// Those that are the server's fault.
const FAULTS: [&str; 6] =
    ["UNKNOWN", "DEADLINE_EXCEEDED", "UNIMPLEMENTED", "INTERNAL", "UNAVAILABLE", "DATA_LOSS"];

/// Makes the spans.
#[derive(Clone)]
pub(crate) struct Spans {
    tracer: SdkTracer,
}

impl Spans {
    /// A call is over, after so long, with a status.
    pub(crate) fn record(&self, head: &request::Parts, took: Duration, code: u32, message: &str) {
        let name = head.uri.path().trim_start_matches('/').to_owned();
        let builder = self.tracer.span_builder(name.clone()).with_kind(SpanKind::Server);
        let builder = builder.with_start_time(SystemTime::now() - took);
        let client = TraceContextPropagator::new()
            .extract_with_context(&Context::new(), &Headers(&head.headers));
        let mut span = self.tracer.build_with_context(builder, &client);
        if !span.is_recording() {
            return;
        }
        let code =
            CODES.get(code as usize).map_or_else(|| format!("CODE({code})"), |it| (*it).into());
        if FAULTS.contains(&code.as_str()) {
            span.set_status(Status::error(message.to_owned()));
        }
        span.set_attribute(KeyValue::new("rpc.system.name", "grpc"));
        span.set_attribute(KeyValue::new("rpc.method", name));
        span.set_attribute(KeyValue::new("rpc.response.status_code", code));
        span.end();
    }
}

/// Where a client's headers say what trace its call belongs to.
struct Headers<'a>(&'a HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(HeaderName::as_str).collect()
    }
}

/// Sends spans to the collector.
#[derive(Debug)]
pub(crate) struct Export {
    provider: SdkTracerProvider,
    /// The connection's.
    runtime: Runtime,
}

impl Export {
    /// The collector need not be there yet.
    ///
    /// # Errors
    /// An address that is none, or a thread that cannot be started.
    pub(crate) fn start(config: &DistributedTracing) -> Result<Export, ServeError> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("spans")
            .on_thread_start(panics::contain)
            .enable_all()
            .build()?;
        let exporter = {
            let _in_runtime = runtime.enter();
            let address = format!("http://{}", config.address);
            let exporter = SpanExporter::builder().with_tonic().with_endpoint(address).build();
            exporter.map_err(|error| ServeError::Collector(error.to_string()))?
        };
        let mut resource = Resource::builder().with_service_name(config.service_name.clone());
        if !config.instance_id.is_empty() {
            let id = KeyValue::new("service.instance.id", config.instance_id.clone());
            resource = resource.with_attribute(id);
        }
        let ratio = f64::from(config.samples_per_million) / 1e6;
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(Told { exporter, is_failing: AtomicBool::new(false) })
            .with_resource(resource.build())
            .with_sampler(Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(ratio))))
            .build();
        Ok(Export { provider, runtime })
    }

    pub(crate) fn spans(&self) -> Spans {
        Spans { tracer: self.provider.tracer("instar") }
    }

    /// Exports what is left, if the collector takes it at once.
    pub(crate) fn stop(self) {
        if let Err(error) = self.provider.shutdown_with_timeout(limits::STOP_SPANS) {
            tracing::warn!(%error, "the last traces are lost");
        }
        self.runtime.shutdown_background();
    }
}

/// Tells the log when exporting begins to fail, and when it works again.
#[derive(Debug)]
struct Told {
    exporter: SpanExporter,
    is_failing: AtomicBool,
}

impl ExportSpans for Told {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let result = self.exporter.export(batch).await;
        let was_failing = self.is_failing.swap(result.is_err(), Ordering::Relaxed);
        match &result {
            Err(error) if !was_failing => {
                tracing::warn!(%error, "traces are lost until the collector takes them");
            }
            Ok(()) if was_failing => tracing::info!("the collector takes traces again"),
            _ => {}
        }
        result
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}
