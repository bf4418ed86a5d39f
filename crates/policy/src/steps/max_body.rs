//! `max_body`: a limit on the size of a request body.

use std::task::{Context, Poll};

use bytes::Bytes;
use piko_units::Invalid;

use crate::body::{Body, BodyFilter, BodyFilters};
use crate::failure::Failure;
use crate::rule::Rule;
use crate::step::{Compile, PolicyStep, Source, Visit};

pub(super) struct MaxBody {
    rule: Rule,
    max: u64,
}

/// Aborts a body of unknown length before it exceeds the limit.
struct SizeLimit {
    remaining: u64,
    chunk: Bytes,
}

impl Compile for MaxBody {
    fn compile(source: &mut Source<'_>) -> Result<Option<MaxBody>, Invalid> {
        Ok(source
            .config
            .max_body
            .map(|max| MaxBody { rule: source.rule("max_body", max.to_string()), max: max.0 }))
    }
}

impl PolicyStep for MaxBody {
    fn rules(&self) -> Vec<&Rule> {
        vec![&self.rule]
    }

    fn check_length(&self, length: u64) -> Result<(), &Rule> {
        if length > self.max { Err(&self.rule) } else { Ok(()) }
    }

    fn max_length(&self) -> Option<u64> {
        Some(self.max)
    }

    fn add_body_filters(&self, _: &Visit, body: Body, chain: &mut BodyFilters) {
        if body == Body::Request {
            chain.add(SizeLimit { remaining: self.max, chunk: Bytes::new() });
        }
    }

    fn http_only(&self) -> Option<&'static str> {
        Some("max_body")
    }
}

impl BodyFilter for SizeLimit {
    fn push(&mut self, chunk: Bytes) -> Result<(), Failure> {
        self.remaining = self.remaining.checked_sub(chunk.len() as u64).ok_or(Failure::BodyTooLarge)?;
        self.chunk = chunk;
        Ok(())
    }

    fn poll_next(&mut self, _: &mut Context<'_>) -> Poll<Bytes> {
        Poll::Ready(std::mem::take(&mut self.chunk))
    }

    fn is_empty(&self) -> bool {
        self.chunk.is_empty()
    }
}
