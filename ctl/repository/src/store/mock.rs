//! A storage service with scripted responses, and a virtual clock.

use std::io::{self, ErrorKind};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::{BoxFuture, poll_fn};
use futures::{FutureExt, StreamExt, stream};
use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService};

use crate::clock::{self, VirtualClock};

#[derive(Clone, Default)]
pub struct MockAnswer {
    pub status: u16,
    pub body: Bytes,
    pub has_etag: bool,
    /// The seconds before the headers arrive.
    pub delay: u64,
    /// The seconds before each tenth of the body arrives.
    pub chunk_delay: u64,
    pub breaks_off: bool,
    pub connection_error: Option<&'static str>,
}

type AnswerScript = dyn Fn(usize, &str) -> MockAnswer + Send + Sync;

#[derive(Clone)]
pub struct MockStorage(Arc<AnswerScript>, Arc<AtomicUsize>);

impl MockStorage {
    /// `script` receives the number of earlier requests, and the method and URL.
    pub fn new(script: impl Fn(usize, &str) -> MockAnswer + Send + Sync + 'static) -> MockStorage {
        MockStorage(Arc::new(script), Arc::default())
    }

    pub fn requests(&self) -> usize {
        self.1.load(Ordering::Relaxed)
    }
}

impl std::fmt::Debug for MockStorage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "a storage that has received {} requests", self.requests())
    }
}

impl HttpService for MockStorage {
    fn call<'a: 'f, 'f>(&'a self, request: HttpRequest) -> BoxFuture<'f, Result<HttpResponse, HttpError>> {
        let number = self.1.fetch_add(1, Ordering::Relaxed);
        assert!(number < 200, "the requests do not end");
        let answer = self.0(number, &format!("{} {}", request.method(), request.uri()));
        let broken =
            |text| HttpError::new(HttpErrorKind::Interrupted, io::Error::new(ErrorKind::ConnectionReset, text));
        Box::pin(async move {
            clock::sleep(Duration::from_secs(answer.delay)).await;
            answer.connection_error.map_or(Ok(()), |text| Err(broken(text)))?;
            let length = if request.method() == "HEAD" { 0 } else { answer.body.len() };
            let chunks = stream::iter(0..10).then(move |tenth| {
                let frame = http_body::Frame::data(answer.body.slice(length * tenth / 10..length * (tenth + 1) / 10));
                let chunk = if answer.breaks_off && tenth == 5 { Err(broken("reset")) } else { Ok(frame) };
                // `shared` makes the future `Sync`, which a body must be.
                clock::sleep(Duration::from_secs(answer.chunk_delay)).shared().map(|()| chunk)
            });
            let mut response = HttpResponse::new(HttpResponseBody::new(http_body_util::StreamBody::new(chunks)));
            *response.status_mut() = answer.status.try_into().unwrap();
            response.headers_mut().insert("content-length", length.into());
            if answer.has_etag {
                response.headers_mut().insert("etag", 1.into());
            }
            Ok(response)
        })
    }
}

struct SteppedClock {
    now: Mutex<Instant>,
    timers: Mutex<Vec<(Instant, Waker)>>,
    is_woken: AtomicBool,
}

impl Wake for SteppedClock {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Relaxed);
    }
}

impl VirtualClock for Arc<SteppedClock> {
    fn now(&self) -> jiff::Timestamp {
        jiff::Timestamp::UNIX_EPOCH
    }

    fn instant(&self) -> Instant {
        *self.now.lock().unwrap()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let (clock, end) = (self.clone(), self.instant() + duration);
        Box::pin(poll_fn(move |context| {
            if clock.instant() >= end {
                return Poll::Ready(());
            }
            clock.timers.lock().unwrap().push((end, context.waker().clone()));
            Poll::Pending
        }))
    }
}

/// Runs `work` in virtual time. There is no Tokio runtime, so any use of a real timer panics.
pub fn run<T>(work: impl Future<Output = T> + Send) -> T {
    let time = Arc::new(SteppedClock { now: Instant::now().into(), timers: Mutex::default(), is_woken: false.into() });
    clock::replace(Rc::new(time.clone()));
    let (mut work, waker) = (Box::pin(work), Waker::from(time.clone()));
    loop {
        if let Poll::Ready(result) = work.poll_unpin(&mut Context::from_waker(&waker)) {
            return result;
        }
        if !time.is_woken.swap(false, Ordering::Relaxed) {
            let timers = std::mem::take(&mut *time.timers.lock().unwrap());
            *time.now.lock().unwrap() = timers.iter().map(|(end, _)| *end).min().unwrap();
            timers.into_iter().for_each(|(_, waker)| waker.wake());
        }
    }
}
