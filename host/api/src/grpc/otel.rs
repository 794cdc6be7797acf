//! OpenTelemetry spans for client calls (`--enable-distributed-tracing`). Names and attributes
//! match etcd (otelgrpc 0.68).
//!
//! A span is created after its call ends, so calls in flight carry no tracing state. Spans are
//! queued and exported on separate threads. Those that the collector does not accept in time are
//! dropped.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use http::{HeaderMap, HeaderName, request};
use instar_config::DistributedTracing;
use instar_env::panics;
use opentelemetry::propagation::{Extractor, TextMapPropagator};
use opentelemetry::trace::{Span, SpanKind, Status, Tracer, TracerProvider};
use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::{ExporterBuildError, SpanExporter, WithExportConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{
    Sampler, SdkTracer, SdkTracerProvider, SpanData, SpanExporter as ExportSpans,
};
use tokio::runtime::{Builder, Runtime};

use crate::limits;

/// The names of the gRPC status codes, indexed by number.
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

/// The codes that indicate a server error.
const SERVER_ERRORS: [&str; 6] =
    ["UNKNOWN", "DEADLINE_EXCEEDED", "UNIMPLEMENTED", "INTERNAL", "UNAVAILABLE", "DATA_LOSS"];

/// Records spans.
#[derive(Clone)]
pub(crate) struct Spans {
    tracer: SdkTracer,
}

impl Spans {
    /// Records a finished call.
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
        if SERVER_ERRORS.contains(&code.as_str()) {
            span.set_status(Status::error(message.to_owned()));
        }
        span.set_attribute(KeyValue::new("rpc.system.name", "grpc"));
        span.set_attribute(KeyValue::new("rpc.method", name));
        span.set_attribute(KeyValue::new("rpc.response.status_code", code));
        span.end();
    }
}

/// Reads the trace context from a client's headers.
struct Headers<'a>(&'a HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(HeaderName::as_str).collect()
    }
}

/// Why span export cannot start.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error("failed to start the trace exporter's thread: {0}; check the system's limits")]
    Thread(#[from] std::io::Error),
    #[error("failed to set up the trace exporter: {0}; check --distributed-tracing-address")]
    Exporter(#[from] ExporterBuildError),
}

/// Checks that spans could be exported with this configuration.
///
/// # Errors
/// The address is invalid, or a thread cannot be started.
pub fn check(config: &DistributedTracing) -> Result<(), ExportError> {
    Export::start(config).map(Export::stop)
}

/// Sends spans to the collector.
#[derive(Debug)]
pub(crate) struct Export {
    provider: SdkTracerProvider,
    /// Drives the connection to the collector.
    runtime: Runtime,
}

impl Export {
    /// The collector need not be reachable yet.
    ///
    /// # Errors
    /// The address is invalid, or a thread cannot be started.
    pub(crate) fn start(config: &DistributedTracing) -> Result<Export, ExportError> {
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
            exporter?
        };
        let mut resource = Resource::builder().with_service_name(config.service_name.clone());
        if !config.instance_id.is_empty() {
            let id = KeyValue::new("service.instance.id", config.instance_id.clone());
            resource = resource.with_attribute(id);
        }
        let ratio = f64::from(config.samples_per_million) / 1e6;
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(LoggingExporter { exporter, is_failing: AtomicBool::new(false) })
            .with_resource(resource.build())
            .with_sampler(Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(ratio))))
            .build();
        Ok(Export { provider, runtime })
    }

    pub(crate) fn spans(&self) -> Spans {
        Spans { tracer: self.provider.tracer("instar") }
    }

    /// Exports the remaining spans, with a short timeout.
    pub(crate) fn stop(self) {
        if let Err(error) = self.provider.shutdown_with_timeout(limits::STOP_SPANS) {
            tracing::warn!(%error, "failed to export the remaining traces");
        }
        self.runtime.shutdown_background();
    }
}

/// Logs when exporting starts to fail and when it recovers.
#[derive(Debug)]
struct LoggingExporter {
    exporter: SpanExporter,
    is_failing: AtomicBool,
}

impl ExportSpans for LoggingExporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let result = self.exporter.export(batch).await;
        let was_failing = self.is_failing.swap(result.is_err(), Ordering::Relaxed);
        match &result {
            Err(error) if !was_failing => {
                tracing::warn!(%error, "failed to export traces; dropping them until the collector recovers");
            }
            Ok(()) if was_failing => tracing::info!("trace export recovered"),
            _ => {}
        }
        result
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}
