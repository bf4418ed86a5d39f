//! A fast and a slow upload through a plugin that retries. A service gets the whole body, or an error.

use bytes::Bytes;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use piko_test_support::DEADLINE;
use piko_test_support::client::HttpResponse;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::sync::mpsc;

use super::client::{self, Headers};
use super::cluster::Cluster;
use super::config::{Config, DOWN, Endpoint, GONE};
use super::findings::Violation;
use super::request::{Body, Request};
use super::rule::Rule;
use super::trial::unique_id;
use super::witness::Event;

/// The node keeps this much of a body for a retry.
const REPLAY_BUFFER: usize = 64 << 10;
/// Its service speaks HTTP/2, and responds before it has the body.
const REFUSING: Endpoint = "b";

#[derive(Debug)]
struct Upload {
    /// The endpoint that fails.
    first: Endpoint,
    /// The endpoint of the retry.
    second: Endpoint,
    size: usize,
    /// The part that a slow client sends while the plugin waits.
    sent_during_wait: usize,
    has_length: bool,
    /// Whether a plugin after the one that retries converts the body to uppercase.
    is_transformed: bool,
    is_http2: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Pace {
    Fast,
    Slow,
}

pub(super) async fn check(cluster: &mut Cluster, rng: &mut StdRng) -> Vec<Violation> {
    let upload = Upload::generate(rng);
    cluster.configure(&Config::plain(cluster.needs_token)).await;
    let mut found = Vec::new();
    for pace in [Pace::Fast, Pace::Slow] {
        let id = unique_id();
        let result = tokio::time::timeout(DEADLINE, upload.send(cluster, &id, pace)).await;
        let events = cluster.witness.take(&id);
        let violation = match result {
            Ok(response) => upload.violation(response.as_ref(), &events),
            Err(_) => Some((Rule::UploadHangs, format!("after {} events", events.len()))),
        };
        if let Some((rule, how)) = violation {
            found.push((rule, format!("{how}\n  {pace:?} {upload:?}")));
        }
    }
    found
}

impl Upload {
    fn generate(rng: &mut StdRng) -> Upload {
        let size = *[2_000, REPLAY_BUFFER, REPLAY_BUFFER + 1, 200_000, 200_000, 400_000].choose(rng).unwrap();
        // The node reads a short body of known length before any hook, so no plugin would wait during it.
        let may_have_length = size > REPLAY_BUFFER;
        Upload {
            first: [DOWN, DOWN, GONE, REFUSING].choose(rng).unwrap(),
            second: ["a", "c"].choose(rng).unwrap(),
            size,
            sent_during_wait: size / rng.random_range(2..5),
            has_length: may_have_length && rng.random_bool(0.7),
            is_transformed: rng.random_bool(0.5),
            is_http2: rng.random_bool(0.3),
        }
    }

    /// The letters do not repeat with the size of any buffer, so that a gap or a repetition shows.
    fn body(&self) -> Bytes {
        (b'a'..=b'w').cycle().take(self.size).collect()
    }

    fn headers(&self, id: &str, pace: Pace) -> Headers {
        let mut headers = Vec::new();
        let mut add = |name: &str, value: &str| headers.push((name.to_owned(), value.to_owned()));
        add("x-id", id);
        add("x-refuse", REFUSING);
        add("x-p0", &format!("allow | set-endpoint {}", self.second));
        add("x-p0-retry", "with-body");
        add("x-p0-retry-limit", "1");
        if self.is_transformed {
            add("x-p1", "transform");
        }
        if self.has_length {
            add("content-length", &self.size.to_string());
        }
        if pace == Pace::Slow {
            add("x-p0-report", "yes");
            add("x-hold", "yes");
        }
        headers
    }

    /// Returns `None` if the node closes the connection, as it may when it responds before the end of the body.
    async fn send(&self, cluster: &Cluster, id: &str, pace: Pace) -> Option<HttpResponse> {
        let mut request = Request::direct(self.first, cluster.needs_token);
        request.body = Body::Short;
        request.is_http2 = self.is_http2;
        request.failures = vec![(REFUSING, 503)];
        let (parts, mut queue) = mpsc::unbounded_channel();
        let frames = futures_util::stream::poll_fn(move |context| {
            queue.poll_recv(context).map(|part| part.map(|part| Ok(Frame::data(part))))
        });
        let body = StreamBody::new(frames).boxed();
        let response = client::send_with_body(cluster.proxy(), &request, self.headers(id, pace), body);
        let upload = async {
            self.feed(cluster, id, pace, parts).await;
            std::future::pending().await
        };
        tokio::select! {
            response = response => response.ok(),
            never = upload => never,
        }
    }

    async fn feed(&self, cluster: &Cluster, id: &str, pace: Pace, parts: mpsc::UnboundedSender<Bytes>) {
        let mut body = self.body();
        if pace == Pace::Slow {
            cluster.witness.wait_for(id, |events| events.iter().any(Event::is_response_hook)).await;
            let _ = parts.send(body.split_to(self.sent_during_wait));
            // A node that keeps reading while the plugin waits has the time of a whole other request to do so.
            let other = Request::direct("d", cluster.needs_token);
            client::send(cluster.proxy(), &other, Vec::new()).await.unwrap();
            cluster.witness.release(id);
        }
        // The client has dropped the queue if the request has already ended.
        let _ = parts.send(body);
    }

    fn violation(&self, response: Option<&HttpResponse>, events: &[Event]) -> Option<Violation> {
        let mut whole = self.body().to_vec();
        if self.is_transformed {
            whole.make_ascii_uppercase();
        }
        let bodies = Vec::from_iter(events.iter().filter_map(|event| event.body.as_ref()));
        if let Some(body) = bodies.iter().find(|body| ***body != whole) {
            return Some((Rule::PartialBodyLooksWhole, format!("a service gets {} other bytes", body.len())));
        }
        // If the node no longer has the body, `retry` returns an error, and the first response stands.
        let may_be_too_large = self.size > REPLAY_BUFFER || self.is_transformed;
        let is_right = match response {
            Some(response) if response.status == 200 => bodies.len() == 1,
            Some(response) => may_be_too_large && response.header("x-retry") == "too-large",
            None => may_be_too_large && bodies.is_empty(),
        };
        if is_right {
            return None;
        }
        let head = response.map(|response| (response.status, &response.headers));
        Some((
            Rule::UploadFails,
            format!("services get {} bodies, and the client gets {head:?}", bodies.len()),
        ))
    }
}
