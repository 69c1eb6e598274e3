//! Exports sampled requests as OpenTelemetry spans.
//!
//! Spans are built from the record of a completed request. The stages of a write run on other threads, in batches with
//! other writes, and are known only afterward. A request that is not sampled costs one header lookup.

use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, bail};
use http::{HeaderMap, Uri};
use opentelemetry::propagation::{Extractor, TextMapPropagator};
use opentelemetry::trace::{Span, SpanBuilder, SpanContext, SpanKind, Status, TraceContextExt, TracerProvider};
use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::{SpanExporter, WithExportConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{BatchConfigBuilder, BatchSpanProcessor, Sampler, SdkTracer, SdkTracerProvider};
use tonic::Code;

use crate::api::middleware::calls::code_name;
use crate::api::request::record::RequestRecord;
use crate::config::logging::TracingArgs;

const MILLION: u32 = 1_000_000;
const EXPORT_EVERY: Duration = Duration::from_secs(1);

/// The caller's span. It is invalid if this member starts the trace.
pub(crate) type TraceParent = SpanContext;

#[derive(Debug)]
pub(crate) struct SpanWriter {
    tracer: SdkTracer,
    per_million: u32,
}

struct TraceHeaders<'a>(&'a HeaderMap);

impl Extractor for TraceHeaders<'_> {
    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(|name| name.as_str()).collect()
    }
}

fn collector_url(address: &str) -> Result<String> {
    let target = ["dns:///", "http://"].iter().find_map(|scheme| address.strip_prefix(scheme)).unwrap_or(address);
    let url = format!("http://{}", target.trim_end_matches('/'));
    if !url.parse::<Uri>().is_ok_and(|uri| uri.port().is_some() && uri.path() == "/") {
        bail!("--distributed-tracing-address {address:?}: give the HOST:PORT of a collector that does not require TLS");
    }
    Ok(url)
}

/// Returns the parent of the request's span, or `None` if the request is not sampled.
fn sample(headers: &HeaderMap, per_million: u32) -> Option<TraceParent> {
    if headers.contains_key("traceparent") {
        let context = TraceContextPropagator::new().extract_with_context(&Context::new(), &TraceHeaders(headers));
        let parent = context.span().span_context().clone();
        if parent.is_valid() {
            return parent.is_sampled().then_some(parent);
        }
    }
    (per_million > 0 && fastrand::u32(0..MILLION) < per_million).then(SpanContext::empty_context)
}

/// Whether a span with this code counts as failed, as in etcd and OpenTelemetry's conventions for gRPC servers.
fn is_server_error(code: Code) -> bool {
    matches!(
        code,
        Code::Unknown
            | Code::DeadlineExceeded
            | Code::Unimplemented
            | Code::Internal
            | Code::Unavailable
            | Code::DataLoss
    )
}

impl SpanWriter {
    /// Must be called in the async runtime. The collector does not have to be reachable, and spans are dropped while it
    /// is not.
    pub(crate) fn start(flags: &TracingArgs, member: &str) -> Result<Option<SpanWriter>> {
        if !flags.enable_distributed_tracing {
            return Ok(None);
        }
        let url = collector_url(&flags.distributed_tracing_address)?;
        let exporter = SpanExporter::builder().with_tonic().with_endpoint(url).build();
        let processor = BatchSpanProcessor::builder(exporter.context("--enable-distributed-tracing")?)
            .with_batch_config(BatchConfigBuilder::default().with_scheduled_delay(EXPORT_EVERY).build());
        let instance = flags.distributed_tracing_instance_id.as_deref().filter(|id| !id.is_empty()).unwrap_or(member);
        let resource = Resource::builder()
            .with_service_name(flags.distributed_tracing_service_name.clone())
            .with_attribute(KeyValue::new("service.instance.id", instance.to_owned()));
        // `sample` has already decided, so that the stages of other requests are never measured.
        let provider = SdkTracerProvider::builder()
            .with_sampler(Sampler::AlwaysOn)
            .with_resource(resource.build())
            .with_span_processor(processor.build())
            .build();
        Ok(Some(SpanWriter {
            tracer: provider.tracer("quorate"),
            per_million: flags.distributed_tracing_sampling_rate,
        }))
    }

    pub(crate) fn sample(&self, headers: &HeaderMap) -> Option<TraceParent> {
        sample(headers, self.per_million)
    }

    /// Queues the spans of a request that ended at `ended`, and returns the ID of their trace. Never blocks.
    pub(crate) fn write(&self, parent: &TraceParent, record: &RequestRecord, ended: SystemTime) -> u128 {
        let began = ended.checked_sub(record.duration).unwrap_or(ended);
        let (service, method) = record.method.operation.split_once('/').unwrap_or_default();
        let attributes = [
            KeyValue::new("rpc.system", "grpc"),
            KeyValue::new("rpc.service", service),
            KeyValue::new("rpc.method", method),
            KeyValue::new("rpc.grpc.status_code", record.code as i64),
            KeyValue::new("quorate.revision", record.revision),
        ];
        let mut request = SpanBuilder::from_name(record.method.operation.as_str())
            .with_kind(SpanKind::Server)
            .with_start_time(began)
            .with_attributes(attributes)
            .start_with_context(&self.tracer, &Context::new().with_remote_span_context(parent.clone()));
        if is_server_error(record.code) {
            request.set_status(Status::error(code_name(record.code)));
        }
        let within = Context::new().with_remote_span_context(request.span_context().clone());
        if let Some(stages) = &record.stages {
            request.set_attribute(KeyValue::new("quorate.waited_for", stages.waited_for.clone()));
            let mut time = began;
            for (field, us) in stages.named() {
                let stage = SpanBuilder::from_name(field.trim_end_matches("_ms")).with_start_time(time);
                time = ended.min(time + Duration::from_micros(us));
                stage.start_with_context(&self.tracer, &within).end_with_timestamp(time);
            }
        }
        for wait in &record.waits.participants {
            let start = began + Duration::from_micros(wait.start_us);
            SpanBuilder::from_name(format!("{} {}", wait.phase, wait.participant))
                .with_start_time(start)
                .with_attributes([KeyValue::new("quorate.participant", wait.participant.clone())])
                .start_with_context(&self.tracer, &within)
                .end_with_timestamp(start + Duration::from_micros(wait.duration_us));
        }
        let trace_id = u128::from_be_bytes(request.span_context().trace_id().to_bytes());
        request.end_with_timestamp(ended);
        trace_id
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_six_codes_of_server_errors_fail_a_span() {
        let failed = (0..=16).filter(|code| is_server_error(Code::from_i32(*code)));
        assert_eq!(Vec::from_iter(failed), [2, 4, 12, 13, 14, 15]);
    }

    #[test]
    fn the_caller_decides_before_the_sampling_rate() {
        let sampled = |header: &str, per_million| {
            let header = header.replace("ID", "0123456789abcdef0123456789abcdef-0123456789abcdef");
            let headers =
                HeaderMap::from_iter([("traceparent".parse().expect("a name"), header.parse().expect("a value"))]);
            sample(&headers, per_million).map(|parent| parent.is_valid())
        };
        assert_eq!(sampled("00-ID-01", 0), Some(true));
        assert_eq!(sampled("00-ID-00", MILLION), None);
        assert_eq!(sampled("malformed", MILLION), Some(false));
        assert_eq!(sampled("malformed", 0), None);
    }

    #[test]
    fn an_address_needs_a_port_and_no_tls() {
        for address in ["collector:4317", "dns:///collector:4317", "http://collector:4317/"] {
            assert_eq!(collector_url(address).expect("an address"), "http://collector:4317");
        }
        for address in ["", "collector", "https://collector:4317", "collector:4317/v1/traces"] {
            assert!(collector_url(address).is_err(), "{address}");
        }
    }
}
