//! Tests the export of OpenTelemetry spans to a collector.
#![allow(clippy::unwrap_used, reason = "test helpers fail by panicking")]

use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{TraceService, TraceServiceServer};
use opentelemetry_proto::tonic::collector::trace::v1::{ExportTraceServiceRequest, ExportTraceServiceResponse};
use opentelemetry_proto::tonic::trace::v1::Span;
use quorate_proto::etcdserverpb as pb;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

use crate::common::{Cluster, Member, with_headers};
use crate::gateway::post;

struct Collector(mpsc::UnboundedSender<ExportTraceServiceRequest>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        self.0.send(request.into_inner()).unwrap();
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

async fn traced_put(member: &Member, trace: &str, flags: &str) {
    let put = pb::PutRequest { key: "secret-key".into(), value: "secret-value".into(), ..Default::default() };
    let mut request = Request::new(put);
    let header = format!("00-{}-{}-{flags}", trace.repeat(16), "07".repeat(8));
    request.metadata_mut().insert("traceparent", header.parse().unwrap());
    member.kv().put(request).await.unwrap();
}

/// Starts one member that exports its spans to a collector, and returns the exports.
async fn start_traced() -> (Cluster, mpsc::UnboundedReceiver<ExportTraceServiceRequest>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("--distributed-tracing-address={}", listener.local_addr().unwrap());
    let cluster = Cluster::start(1, &["--experimental-enable-distributed-tracing=true", &address]);
    let (sender, exports) = mpsc::unbounded_channel();
    let server = tonic::transport::Server::builder().add_service(TraceServiceServer::new(Collector(sender)));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    (cluster, exports)
}

#[tokio::test]
async fn a_json_transaction_continues_the_trace_with_a_span_for_each_participant() {
    let (cluster, mut exports) = start_traced().await;
    let member = &cluster.members[0];
    member.put_surely("untraced", "").await;
    member.configure(&[("participant/a", &format!("http://{}", member.client_address()))]).await.unwrap();
    let parent = format!("00-{}-{}-01", "02".repeat(16), "07".repeat(8));
    let request = r#"{"shares":[{"participant":"a","operations":[{"request_put":{"key":"YQ=="}}]}]}"#;
    let headers = [("traceparent", parent.as_str()), ("tracestate", "shop=7")];
    assert_eq!(post(member, "transactions/execute", &headers, request).await.status(), 200);

    let mut spans: Vec<Span> = Vec::new();
    while spans.last().is_none_or(|span| span.name != "quorate.v1.Transactions/Execute") {
        let export = tokio::time::timeout(std::time::Duration::from_secs(30), exports.recv()).await.unwrap().unwrap();
        spans.extend(export.resource_spans.into_iter().flat_map(|one| one.scope_spans).flat_map(|scope| scope.spans));
    }
    let request = spans.pop().unwrap();
    assert_eq!((&request.trace_id[..], request.trace_state.as_str()), (&[2; 16][..], "shop=7"));
    for name in ["transaction", "prepare a", "commit a"] {
        let child = spans.iter().find(|span| span.name == name).expect(name);
        assert_eq!(child.parent_span_id, request.span_id);
        assert!(request.start_time_unix_nano <= child.start_time_unix_nano, "{name}");
        assert!(child.end_time_unix_nano <= request.end_time_unix_nano, "{name}");
    }
}

#[tokio::test]
async fn the_stages_of_a_sampled_write_continue_the_trace_of_the_caller() {
    let (cluster, mut exports) = start_traced().await;
    let member = &cluster.members[0];
    member.put_surely("untraced", "").await;
    traced_put(member, "01", "00").await;
    traced_put(member, "02", "01").await;

    let mut spans: Vec<Span> = Vec::new();
    while spans.len() < 5 {
        let export = tokio::time::timeout(std::time::Duration::from_secs(30), exports.recv()).await.unwrap().unwrap();
        let text = format!("{export:?}");
        assert!(text.contains("service.instance.id") && !text.contains("secret"), "{text}");
        spans.extend(export.resource_spans.into_iter().flat_map(|one| one.scope_spans).flat_map(|scope| scope.spans));
    }
    let names: Vec<&str> = spans.iter().map(|span| span.name.as_str()).collect();
    assert_eq!(names, ["queue", "flush", "replication", "apply", "etcdserverpb.KV/Put"]);
    assert!(spans.iter().all(|span| span.trace_id == [2; 16]));
    let request = spans.pop().unwrap();
    assert_eq!(request.parent_span_id, [7; 8]);
    let mut time = request.start_time_unix_nano;
    for stage in spans {
        assert_eq!((&stage.parent_span_id, stage.start_time_unix_nano), (&request.span_id, time));
        time = stage.end_time_unix_nano;
    }
    assert!(request.start_time_unix_nano < time && time <= request.end_time_unix_nano);

    let future = pb::RangeRequest { key: "k".into(), revision: 1 << 40, ..Default::default() };
    let header = format!("00-{}-{}-01", "03".repeat(16), "07".repeat(8));
    member.kv().range(with_headers(future, &[("traceparent", &header)])).await.unwrap_err();
    let export = tokio::time::timeout(std::time::Duration::from_secs(30), exports.recv()).await.unwrap().unwrap();
    let status = export.resource_spans[0].scope_spans[0].spans[0].status.clone().unwrap_or_default();
    assert_eq!(status.code, 0, "a mistake of the caller does not fail the span");
}
