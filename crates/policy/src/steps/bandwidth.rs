//! `bandwidth`: pacing of bodies and byte streams.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use piko_body::{BodyFilter, BodyStream, Chunk, Filtered};
use piko_units::Invalid;
use tokio::time::{Sleep, sleep};

use crate::limit::bandwidth::{Bandwidth, Throttle};
use crate::request::body::Body;
use crate::rule::Rule;
use crate::step::{Compile, PolicyStep, Source, Visit};

pub(super) struct BandwidthLimit {
    rule: Rule,
    bandwidth: Bandwidth,
}

/// Releases a chunk in parts, each when the limit allows it.
struct Pacer {
    throttle: Throttle,
    body: Body,
    /// The timer of a part that has been reserved, but is not yet due.
    delay: Option<Pin<Box<Sleep>>>,
}

impl Compile for BandwidthLimit {
    fn compile(source: &mut Source<'_>) -> Result<Option<BandwidthLimit>, Invalid> {
        Ok(source.config.bandwidth.map(|rate| BandwidthLimit {
            rule: source.rule("bandwidth", format!("{rate}/s")),
            bandwidth: Bandwidth::new(rate.0),
        }))
    }
}

impl PolicyStep for BandwidthLimit {
    fn rules(&self) -> Vec<&Rule> {
        vec![&self.rule]
    }

    fn add_body_filters(&self, visit: &Visit, body: Body, chain: &mut BodyStream) {
        for endpoint in &visit.endpoints {
            chain.add(Pacer { throttle: self.bandwidth.of(endpoint), body, delay: None });
        }
    }
}

impl BodyFilter for Pacer {
    fn poll(&mut self, cx: &mut Context<'_>, input: &mut Chunk) -> Filtered {
        let length = input.data.len().min(self.throttle.max_chunk());
        if self.delay.is_none() && length > 0 {
            let delay = match self.body {
                Body::Request | Body::Upgraded => self.throttle.upload(length),
                Body::Response => self.throttle.download(length),
            };
            if !delay.is_zero() {
                self.delay = Some(Box::pin(sleep(delay)));
            }
        }
        if let Some(delay) = &mut self.delay {
            ready!(delay.as_mut().poll(cx));
            self.delay = None;
        }
        Poll::Ready(Ok(input.split(length)))
    }
}
