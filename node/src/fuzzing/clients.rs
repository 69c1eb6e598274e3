//! Fuzz targets for the input that clients send.

use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt, StreamExt};
use http_body::Frame;
use http_body_util::StreamBody;
use prost_reflect::MethodDescriptor;
use tonic::body::Body;
use tonic::{Code, Status};

use crate::api::middleware::authority::{PREFACE, rewrite};
use crate::api::middleware::gateway::{from_json, to_json};
use crate::api::middleware::schema;
use crate::api::rpcs::Rpc;

/// Fuzzes the JSON gateway. The first byte selects the route, and the rest is the request body. The result must not
/// depend on how the body is fragmented, and each accepted message must survive a round trip through JSON.
pub fn json_gateway(data: &[u8]) {
    let Some((route, body)) = data.split_first() else { return };
    let method = Rpc::json_routes().cycle().nth(usize::from(*route)).expect("there are routes").1.descriptor.clone();
    let messages = json_messages(&method, body, usize::MAX);
    assert_eq!(messages, json_messages(&method, body, 3));
    for message in messages {
        match message {
            Ok(message) => {
                schema::decoded_bytes(&method.input(), &message).expect("the message is valid protobuf");
                let json = to_json::as_json(&method.input(), message.clone()).expect("the message converts to JSON");
                assert_eq!(json_messages(&method, json.as_bytes(), usize::MAX), [Ok(message)], "{json}");
            }
            Err(code) => assert!(matches!(code, Code::InvalidArgument | Code::ResourceExhausted), "{code}"),
        }
    }
}

fn json_messages(method: &MethodDescriptor, body: &[u8], part_bytes: usize) -> Vec<Result<Bytes, Code>> {
    let parts: Vec<_> =
        body.chunks(part_bytes).map(|part| Ok::<_, Status>(Frame::data(Bytes::copy_from_slice(part)))).collect();
    let body = Body::new(StreamBody::new(futures::stream::iter(parts)));
    let mut frames = match futures_executor::block_on(from_json::asked(body, method, usize::MAX, &Arc::default())) {
        Ok(frames) => frames.boxed(),
        Err(refused) => return vec![Err(refused.code())],
    };
    let payload = |frame: Frame<Bytes>| frame.into_data().expect("a request has no trailers").slice(5..);
    // Take only the frames that are ready, because the request stream of a watch stays open after its last message.
    let ready = std::iter::from_fn(|| frames.next().now_or_never()?);
    ready.map(|frame| frame.map(payload).map_err(|refused| refused.code())).collect()
}

pub fn json_gateway_seeds() -> Vec<Vec<u8>> {
    let seeds = [
        ("kv/range", r#"{"key":"YQ==","rangeEnd":"AA","limit":"10","sort_order":"descend","keys_only":true}"#),
        ("kv/put", "\u{feff}{\"key\":\"YQ\\n==\",\"value\":\"_-8\",\"lease\":-7e2,\"other\":[null,\"\\\"}\"]}"),
        (
            "kv/txn",
            r#"{"compare":[{"target":3,"value":""}],"failure":[{"request_txn":{"success":[{"request_put":{}}]}}]}"#,
        ),
        ("watch", r#"{"create_request":{"key":"YQ==","filters":["NOPUT",1]}} {"progress_request":{}}"#),
        ("lease/keepalive", r#"{"ID":"9223372036854775807"}{"ID":2}"#),
        ("cluster/member/add", r#"{"peerURLs":["http://\u00e4:1"],"isLearner":true}"#),
    ];
    let route = |path| (0..).zip(Rpc::json_routes()).find(|(_, call)| call.0 == path).expect("the route exists").0;
    seeds.map(|(path, body)| [&[route(path)], body.as_bytes()].concat()).into()
}

/// Fuzzes the `:authority` rewriter with the HTTP/2 frames that follow the preface. The output must not depend on how
/// the input is fragmented, input that needs no rewriting must be unchanged, and a second pass must change nothing.
pub fn hpack_rewriter(data: &[u8]) {
    let input = [PREFACE, data].concat();
    let (output, is_rewritten) = rewrite(&input, usize::MAX);
    assert_eq!(rewrite(&input, 5).0, output);
    assert_eq!(output != input, is_rewritten);
    assert_eq!(rewrite(&output, usize::MAX).0, output);
}

pub fn hpack_rewriter_seeds() -> Vec<Vec<u8>> {
    let length = |bytes: &[u8]| u8::try_from(bytes.len()).expect("seeds are short");
    let frame = |kind, flags, payload: &[u8]| [&[0, 0, length(payload), kind, flags, 0, 0, 0, 1], payload].concat();
    let (plain, mut coded) = (&b"#initially=[http://a:1]"[..], Vec::new());
    httlib_huffman::encode(&plain.repeat(6), &mut coded).expect("every byte has a Huffman code");
    let blocks = [
        [&[0x83, 0x3f, 0xe1, 0x1f, 0x41, length(plain)], plain].concat(),
        [b"\0\x0a:authority", &[0x80 | length(&coded)][..], &coded].concat(),
        b"\x86\x41\x03a:1".to_vec(),
    ];
    let padded = |block: &[u8]| frame(1, 0x2c, &[&[2, 0, 0, 0, 0, 9], block, &[0, 0]].concat());
    blocks.map(|block| [frame(4, 0, &[0; 6]), frame(1, 4, &block), padded(&block)].concat()).into()
}
