//! Tests of distributed tracing: requests reach an OpenTelemetry collector as spans.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use proto::etcdserverpb as pb;
use tests::case::{TestContext, Verdict};
use tests::cluster::{ClusterSpec, READY_TIMEOUT};
use tokio::sync::mpsc;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

/// The client's trace ID, and the ID of the request's parent span.
const TRACE: [u8; 16] = [0x11; 16];
const PARENT: [u8; 8] = [0x22; 8];
const TRACEPARENT: &str = "00-11111111111111111111111111111111-2222222222222222-01";

struct Collector(mpsc::UnboundedSender<(Vec<KeyValue>, Span)>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        for of_resource in request.into_inner().resource_spans {
            let resource = of_resource.resource.unwrap_or_default().attributes;
            for span in of_resource.scope_spans.into_iter().flat_map(|scope| scope.spans) {
                // The test drops the receiver once it has enough spans.
                drop(self.0.send((resource.clone(), span)));
            }
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

/// The attributes with string values.
fn string_attributes(attributes: &[KeyValue]) -> BTreeMap<&str, &str> {
    let string_attributes =
        attributes.iter().filter_map(|it| match it.value.as_ref()?.value.as_ref()? {
            Value::StringValue(text) => Some((it.key.as_str(), text.as_str())),
            _ => None,
        });
    string_attributes.collect()
}

/// Puts and ranges produce the same spans as in etcd, and a range joins its client's trace. All
/// spans are exported before the member exits.
pub async fn requests_are_exported_as_spans(ctx: TestContext) -> Result<Verdict> {
    let incoming = TcpIncoming::bind("127.0.0.1:0".parse()?)?;
    let address = incoming.local_addr()?;
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let collector = Server::builder().add_service(TraceServiceServer::new(Collector(sender)));
    tokio::spawn(collector.serve_with_incoming(incoming));
    let plan = ClusterSpec::new(ctx.subject, 1, &ctx.directory)
        .flag("enable-distributed-tracing", true)
        .flag("distributed-tracing-address", address)
        .flag("distributed-tracing-instance-id", "first")
        .flag("distributed-tracing-sampling-rate", 1_000_000);
    let mut cluster = plan.start().await?;
    let client = cluster.client(0);
    client.put("k", "v").await?;
    let mut range = Request::new(pb::RangeRequest { key: "k".into(), ..Default::default() });
    range.metadata_mut().insert("traceparent", TRACEPARENT.parse()?);
    client.kv.clone().range(range).await?;
    ensure!(client.put("", "v").await.is_err(), "an empty key was accepted");
    cluster.members[0].terminate().await?;

    let mut spans = Vec::new();
    while spans.len() < 3 {
        let next = tokio::time::timeout(READY_TIMEOUT, receiver.recv()).await;
        let (resource, span) = next.context("spans are missing")?.context("the collector")?;
        let service = string_attributes(&resource);
        ensure!(service.get("service.name") == Some(&"etcd"), "{service:?}");
        ensure!(service.get("service.instance.id") == Some(&"first"), "{service:?}");
        // etcd also exports spans for the steps of a request.
        if span.name.starts_with("etcdserverpb.KV/") {
            spans.push(span);
        }
    }
    for (span, name, code) in [
        (&spans[0], "etcdserverpb.KV/Put", "OK"),
        (&spans[1], "etcdserverpb.KV/Range", "OK"),
        (&spans[2], "etcdserverpb.KV/Put", "INVALID_ARGUMENT"),
    ] {
        ensure!(span.name == name && span.kind == SpanKind::Server as i32, "{span:?}");
        ensure!(span.start_time_unix_nano < span.end_time_unix_nano, "{span:?}");
        let attributes = string_attributes(&span.attributes);
        for (key, value) in
            [("rpc.system.name", "grpc"), ("rpc.method", name), ("rpc.response.status_code", code)]
        {
            ensure!(attributes.get(key) == Some(&value), "{key} of {name}: {attributes:?}");
        }
    }
    ensure!(spans[0].parent_span_id.is_empty(), "{:?}", spans[0]);
    ensure!(spans[1].trace_id == TRACE && spans[1].parent_span_id == PARENT, "{:?}", spans[1]);
    Ok(Verdict::Passed)
}
