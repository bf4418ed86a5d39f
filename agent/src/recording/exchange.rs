//! A recorded request and its response. Traffic writes to it without ever waiting for a reader.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use http_body::Body;
use parking_lot::Mutex;
use piko_tunnel::stream::receive::ReceiveError;
use piko_wire::{grpc, headers};

/// The estimated fixed memory overhead of an exchange, in bytes.
const EXCHANGE_OVERHEAD: usize = 1 << 10;
/// The estimated memory overhead of one header, in bytes.
const HEADER_OVERHEAD: usize = 100;

/// The memory used by all exchanges. Each releases its share only when its memory is actually freed.
#[derive(Debug, Default)]
pub(crate) struct UsedBytes(AtomicUsize);

impl UsedBytes {
    pub(crate) fn add(&self, bytes: usize) -> usize {
        self.0.fetch_add(bytes, Relaxed) + bytes
    }

    pub(crate) fn release(&self, bytes: usize) {
        self.0.fetch_sub(bytes, Relaxed);
    }

    pub(crate) fn now(&self) -> usize {
        self.0.load(Relaxed)
    }
}

/// A request head as the client sent it. It holds real credentials for replay, so it has no `Debug` and is only
/// displayed through `redact.rs`.
pub(crate) struct RequestHead {
    pub(crate) method: Method,
    pub(crate) path: PathAndQuery,
    pub(crate) host: String,
    pub(crate) headers: HeaderMap,
    pub(crate) upgrade: Option<HeaderValue>,
}

/// A response head.
pub(crate) struct ResponseHead {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
}

/// A request body that is arriving through a tunnel.
pub(crate) type RequestBody = dyn Body<Data = Bytes, Error = ReceiveError> + Send + Sync + Unpin;

/// One request and its response.
pub(crate) struct CapturedExchange {
    pub(crate) id: u64,
    pub(crate) endpoint: String,
    pub(crate) started: SystemTime,
    since: Instant,
    pub(crate) request_head: RequestHead,
    pub(crate) response_head: OnceLock<ResponseHead>,
    /// The error code, if the agent generated the response or the client went away.
    pub(crate) failure: OnceLock<&'static str>,
    /// The hint for the error in `failure`.
    pub(crate) hint: OnceLock<&'static str>,
    /// The rest of the request body, between the service's failure and the response.
    pub(crate) unread: Mutex<Option<Box<RequestBody>>>,
    pub(crate) trailers: OnceLock<HeaderMap>,
    pub(crate) up: Recording,
    pub(crate) down: Recording,
    /// The exchange that this one replays.
    pub(crate) replay_of: Option<u64>,
    /// The duration in microseconds, or 0 while in flight.
    duration: AtomicU64,
    /// Whether the exchange has been evicted from the ring. Nothing more is recorded then.
    evicted: AtomicBool,
    used: Arc<UsedBytes>,
    head_bytes: AtomicUsize,
}

/// The recorded part of a body.
#[derive(Default)]
pub(crate) struct Recording {
    pub(crate) kept: Mutex<Vec<u8>>,
    /// The total number of bytes transferred.
    pub(crate) size: AtomicU64,
    /// Whether the recording lacks a part of the body.
    pub(crate) truncated: AtomicBool,
}

impl Recording {
    /// Whether the request ended before its body did: all that was transferred is recorded, but more was due.
    pub(crate) fn is_incomplete(&self) -> bool {
        let kept = self.kept.lock().len() as u64;
        self.truncated.load(Relaxed) && self.size.load(Relaxed) <= kept
    }
}

impl CapturedExchange {
    pub(crate) fn new(
        id: u64,
        endpoint: &str,
        request_head: RequestHead,
        replay_of: Option<u64>,
        used: Arc<UsedBytes>,
    ) -> CapturedExchange {
        let head_bytes = EXCHANGE_OVERHEAD
            + request_head.path.as_str().len()
            + request_head.host.len()
            + header_size(&request_head.headers);
        used.add(head_bytes);
        CapturedExchange {
            id,
            endpoint: endpoint.to_owned(),
            started: SystemTime::now(),
            since: Instant::now(),
            request_head,
            response_head: OnceLock::new(),
            failure: OnceLock::new(),
            hint: OnceLock::new(),
            unread: Mutex::new(None),
            trailers: OnceLock::new(),
            up: Recording::default(),
            down: Recording::default(),
            replay_of,
            duration: AtomicU64::new(0),
            evicted: AtomicBool::new(false),
            used,
            head_bytes: AtomicUsize::new(head_bytes),
        }
    }

    /// Attributes already reserved header bytes to this exchange, to be released on drop.
    pub(crate) fn add_header_bytes(&self, bytes: usize) {
        self.head_bytes.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn end(&self) {
        let micros = u64::try_from(self.since.elapsed().as_micros()).unwrap_or(u64::MAX);
        // Only the first call has an effect.
        let _ = self.duration.compare_exchange(0, micros.max(1), Relaxed, Relaxed);
    }

    /// Returns the duration, once the exchange has ended.
    pub(crate) fn duration(&self) -> Option<Duration> {
        match self.duration.load(Relaxed) {
            0 => None,
            micros => Some(Duration::from_micros(micros)),
        }
    }

    pub(crate) fn status(&self) -> Option<StatusCode> {
        self.response_head.get().map(|response_head| response_head.status)
    }

    /// Frees the recorded bodies on eviction. A body that is locked at that moment is freed when the exchange is
    /// dropped.
    pub(crate) fn evict(&self) {
        self.evicted.store(true, Relaxed);
        for recording in [&self.up, &self.down] {
            if let Some(mut kept) = recording.kept.try_lock() {
                recording.truncated.store(true, Relaxed);
                self.used.release(std::mem::take(&mut *kept).capacity());
            }
        }
    }

    pub(crate) fn is_evicted(&self) -> bool {
        self.evicted.load(Relaxed)
    }

    /// Returns the gRPC status, from the trailers or from the headers of a trailers-only response.
    pub(crate) fn grpc_status(&self) -> Option<&str> {
        let response_head = self.response_head.get().map(|response_head| &response_head.headers);
        let status =
            [self.trailers.get(), response_head].into_iter().flatten().find_map(|f| f.get("grpc-status"));
        status.and_then(|status| status.to_str().ok())
    }

    /// Whether the service failed to respond, or returned a gRPC error (which has HTTP status 200).
    pub(crate) fn has_failed(&self) -> bool {
        self.failure.get().is_some() || self.grpc_status().is_some_and(|status| status != "0")
    }

    /// Returns the protocol: `http`, `grpc`, `sse`, `websocket`, or the name of another upgrade protocol.
    pub(crate) fn kind(&self) -> String {
        let switched = self.status() == Some(StatusCode::SWITCHING_PROTOCOLS);
        match (&self.request_head.upgrade, self.response_head.get()) {
            (Some(protocol), _) if switched => String::from_utf8_lossy(protocol.as_bytes()).to_lowercase(),
            _ if grpc::content_type(&self.request_head.headers).is_some() => "grpc".to_owned(),
            (_, Some(response_head)) if headers::is_event_stream(&response_head.headers) => "sse".to_owned(),
            _ => "http".to_owned(),
        }
    }
}

impl Drop for CapturedExchange {
    fn drop(&mut self) {
        let bodies = self.up.kept.get_mut().capacity() + self.down.kept.get_mut().capacity();
        self.used.release(bodies + *self.head_bytes.get_mut());
    }
}

/// Estimates the memory that the headers use.
pub(crate) fn header_size(headers: &HeaderMap) -> usize {
    headers.iter().map(|(name, value)| HEADER_OVERHEAD + name.as_str().len() + value.len()).sum()
}
