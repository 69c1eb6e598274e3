//! An S3 service in memory that fails and gives wrong answers.

use std::collections::BTreeMap;
use std::future::pending;

use bytes::Bytes;
use http_body_util::{BodyExt, StreamBody};
use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService};
use quorate_archive::timestamp;

use self::Fault::*;
use crate::objects::{Object, Objects};
use crate::time::{now, sleep};
use crate::world::{World, world};

/// The size of a part, and an allowance for its envelope.
const OBJECT_BYTES_MAX: usize = (8 << 20) + 1024;

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Fault {
    OmitName,
    OmitTail,
    NoToken,
    /// The service lacks ListObjectsV2, so it sends no token and ignores `start-after`.
    OldListing,
    NotAListing,
    ForeignName,
    Plain404,
    FalseNoSuchKey,
    Denial,
    ErrorStatus,
    LostResponse,
    CutBody,
    Hang,
    FlipOnce,
    Locked,
    Outage,
    CrashBefore,
    CrashAfter,
    // The scenario applies the remaining faults between commands.
    Hide,
    Damage,
    Lose,
}

impl Fault {
    pub const ALL: [Fault; 21] = [
        OmitName,
        OmitTail,
        NoToken,
        OldListing,
        NotAListing,
        ForeignName,
        Plain404,
        FalseNoSuchKey,
        Denial,
        ErrorStatus,
        LostResponse,
        CutBody,
        Hang,
        FlipOnce,
        Locked,
        Outage,
        CrashBefore,
        CrashAfter,
        Hide,
        Damage,
        Lose,
    ];

    fn applies_to(self, method: &str, object: Option<&Object>) -> bool {
        match self {
            OmitName | OmitTail | NoToken | OldListing | NotAListing | ForeignName => method == "LIST",
            FalseNoSuchKey | FlipOnce => matches!(method, "GET" | "HEAD") && object.is_some_and(|o| !o.was_misread),
            CutBody => matches!(method, "GET" | "LIST"),
            Locked => method == "DELETE" && object.is_some_and(|object| object.stored % 3 > 0),
            _ => true,
        }
    }
}

type Response = http::Response<Bytes>;

fn response(status: u16, body: impl Into<Bytes>) -> Response {
    let body = body.into();
    let head = http::Response::builder().status(status).header("etag", "\"1\"").header("content-length", body.len());
    head.body(body).expect("the headers are valid")
}

fn refusal((status, code): (u16, &str)) -> Response {
    response(status, format!("<Error><Code>{code}</Code></Error>"))
}

fn reset() -> HttpError {
    HttpError::new(HttpErrorKind::Interrupted, std::io::Error::from(std::io::ErrorKind::ConnectionReset))
}

/// The connection of the process with this number.
#[derive(Debug)]
pub struct Storage(pub usize);

#[tonic::async_trait]
impl HttpService for Storage {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (process, (head, body)) = (self.0, request.into_parts());
        let (body, query) = (body.collect().await?.to_bytes(), head.uri.query().unwrap_or_default());
        let path = head.uri.path().trim_start_matches("/bucket").trim_start_matches('/');
        let method = if path.is_empty() { "LIST" } else { head.method.as_str() };
        let in_flight = world(|w| w.in_flight.clone());
        if world(|w| w.processes[process].private_bucket.is_none()) {
            sleep(world(|w| w.delay + w.rng.u64(1_000..40_000))).await;
        }
        if world(|w| w.processes[process].has_crashed) {
            drop(in_flight);
            return pending().await;
        }
        let fault = world(|w| w.choose_fault(process, method, path));
        let answer = world(|w| match (fault, method) {
            (Some(Hang | Outage | CrashBefore), _) => response(503, ""),
            (Some(Plain404), _) => response(404, "404 page not found"),
            (Some(FalseNoSuchKey), _) => refusal((404, "NoSuchKey")),
            (Some(Denial | Locked), _) => refusal((403, "AccessDenied")),
            (Some(ErrorStatus), _) => {
                let all =
                    [(500, "InternalError"), (503, "SlowDown"), (409, "OperationAborted"), (400, "RequestTimeout")];
                refusal(all[w.rng.usize(..all.len())])
            }
            (Some(NotAListing), _) => response(200, ["<html><body>Sign in</body></html>", ""][w.rng.usize(..2)]),
            (_, "LIST") => w.list(process, query, fault),
            (_, "PUT") => w.put(process, path, body),
            (_, "DELETE") => w.delete(process, path),
            _ => w.get(process, path, &head, fault),
        });
        world(|w| {
            w.trace(format_args!("p{process} {method} {path}{query}: {} {:?}", answer.status(), fault.as_slice()))
        });
        match fault {
            Some(CrashBefore | CrashAfter) => {
                world(|w| w.kill(process));
                pending().await
            }
            Some(Hang) => pending().await,
            Some(Outage | LostResponse) => Err(reset()),
            Some(CutBody) => Ok(answer.map(|body| {
                let frames = [Ok(http_body::Frame::data(body.slice(..body.len() / 2))), Err(reset())];
                HttpResponseBody::new(StreamBody::new(futures::stream::iter(frames)))
            })),
            _ => Ok(answer.map(|body| if method == "HEAD" { Bytes::new() } else { body }.into())),
        }
    }
}

impl World {
    fn bucket(&mut self, process: usize) -> &mut Objects {
        self.processes[process].private_bucket.as_mut().unwrap_or(&mut self.objects)
    }

    fn choose_fault(&mut self, process: usize, method: &str, path: &str) -> Option<Fault> {
        self.count("requests");
        let (process, object) = (&mut self.processes[process], self.objects.get_mut(path));
        process.listings += u64::from(method == "LIST");
        let drawn = self.faults.iter().find(|(fault, percent)| {
            process.private_bucket.is_none()
                && fault.applies_to(method, object.as_deref())
                && self.rng.u64(..100) < *percent
        });
        let fault = drawn.map(|(fault, _)| *fault).or_else(|| self.rule.as_mut()?(method, path))?;
        if let Some(object) = object {
            object.was_misread |= matches!(fault, FalseNoSuchKey | FlipOnce);
        }
        process.damaged_reads.clear();
        self.count(&format!("{fault:?}"));
        self.count("faults");
        Some(fault)
    }

    fn put(&mut self, process: usize, path: &str, body: Bytes) -> Response {
        if body.len() > OBJECT_BYTES_MAX {
            self.violate("no object exceeds a part", format!("{path} has {} bytes", body.len()));
        }
        let object = Object::new(path, body, self.processes[process].cluster, process);
        self.bucket(process).insert(path.to_owned(), object);
        response(200, "")
    }

    fn delete(&mut self, process: usize, path: &str) -> Response {
        if self.processes[process].private_bucket.is_none() {
            self.check_deletion(process, path);
        }
        self.bucket(process).remove(path);
        response(204, "")
    }

    fn get(&mut self, process: usize, path: &str, head: &http::request::Parts, fault: Option<Fault>) -> Response {
        let Some(object) = self.bucket(process).get(path).filter(|object| object.lost.is_none()).cloned() else {
            return refusal((404, "NoSuchKey"));
        };
        let (mut bytes, size) = (object.bytes.to_vec(), object.bytes.len());
        if let Some(time) = object.damaged.or((fault == Some(FlipOnce)).then(now)) {
            bytes[time as usize % size] ^= 1;
        }
        let range = head.headers.get("range").and_then(|range| {
            let (first, last) = range.to_str().ok()?.strip_prefix("bytes=")?.split_once('-')?;
            Some((first.parse::<usize>().ok()?, last.parse().unwrap_or(size).min(size - 1)))
        });
        if object.damaged.is_some() && range.is_none() && fault.is_none() && head.method == "GET" {
            *self.processes[process].damaged_reads.entry(object.path).or_default() += 1;
        }
        let (first, last) = range.unwrap_or((0, size - 1));
        let mut answer = response(if range.is_some() { 206 } else { 200 }, bytes[first..=last].to_vec());
        let modified = ("last-modified", timestamp(object.stored).strftime("%a, %d %b %Y %T GMT").to_string());
        for (name, value) in
            range.map(|_| ("content-range", format!("bytes {first}-{last}/{size}"))).into_iter().chain([modified])
        {
            answer.headers_mut().insert(name, value.parse().expect("the header is valid"));
        }
        answer
    }

    fn list(&mut self, process: usize, query: &str, fault: Option<Fault>) -> Response {
        let query: BTreeMap<_, _> = url::form_urlencoded::parse(query.as_bytes()).collect();
        let parameter = |name: &str| query.get(name).map(|value| &**value);
        let (prefix, start) = (parameter("prefix").unwrap_or_default(), parameter("start-after"));
        let after = parameter("continuation-token").or(start.filter(|_| fault != Some(OldListing))).unwrap_or_default();
        let (process, foreign) =
            (&mut self.processes[process], ["Icon&#13;", ".DS_Store", "0//x"][self.rng.usize(..3)]);
        let foreign =
            (fault == Some(ForeignName)).then(|| Object { path: format!("{prefix}{foreign}"), ..Object::default() });
        let mut entries = BTreeMap::<&str, Vec<&Object>>::new();
        for object in process.private_bucket.as_ref().unwrap_or(&self.objects).values().chain(&foreign) {
            let Some(rest) = object.path.strip_prefix(prefix).filter(|_| object.lost.is_none()) else { continue };
            let length = parameter("delimiter").and_then(|_| rest.find('/')).map_or(rest.len(), |slash| slash + 1);
            let name = &object.path[..prefix.len() + length];
            if name > after {
                entries.entry(name).or_default().push(object);
            }
        }
        let (is_private, has_token) = (process.private_bucket.is_some(), !matches!(fault, Some(NoToken | OldListing)));
        let chosen = self.rng.usize(..entries.len().max(1));
        let size = if is_private {
            1_000
        } else if has_token {
            self.page_size
        } else {
            chosen + 1
        };
        let size = parameter("max-keys").and_then(|limit| limit.parse().ok()).unwrap_or(size).min(size);
        let (mut page, mut last, mut is_truncated) = (Vec::new(), "", false);
        for (position, (name, objects)) in entries.into_iter().enumerate() {
            if page.len() == size {
                is_truncated = true;
                break;
            }
            if (fault == Some(OmitName) && position == chosen)
                || (fault == Some(OmitTail) && position >= chosen)
                || (!is_private && objects.iter().all(|object| self.hidden.contains(&object.path)))
            {
                objects.iter().for_each(|object| *process.omitted.entry(object.path.clone()).or_default() += 1);
                if self.is_traced {
                    println!("{} the next listing omits {name}", now());
                }
                continue;
            }
            let (bytes, time) = (objects[0].bytes.len(), timestamp(objects[0].stored));
            last = name;
            page.push(if name.ends_with('/') {
                format!("<CommonPrefixes><Prefix>{name}</Prefix></CommonPrefixes>")
            } else {
                format!(
                    "<Contents><Key>{name}</Key><Size>{bytes}</Size><LastModified>{time:.3}</LastModified></Contents>"
                )
            });
        }
        page.sort_by_key(|entry| entry.starts_with("<CommonPrefixes>"));
        page.extend(
            (is_truncated && has_token).then(|| format!("<NextContinuationToken>{last}</NextContinuationToken>")),
        );
        let page = page.concat();
        response(200, format!("<ListBucketResult><IsTruncated>{is_truncated}</IsTruncated>{page}</ListBucketResult>"))
    }
}
