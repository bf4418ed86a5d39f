//! `max_body`: a limit on the size of a request body.

use std::task::{Context, Poll};

use piko_body::{BodyFilter, BodyStream, Chunk, FilterError, Filtered};
use piko_units::Invalid;

use crate::request::body::Body;
use crate::rule::Rule;
use crate::step::{Compile, PolicyStep, Source, Visit};

pub(super) struct MaxBody {
    rule: Rule,
    max: u64,
}

/// Aborts a body of unknown length before it exceeds the limit.
struct SizeLimit {
    remaining: u64,
}

impl Compile for MaxBody {
    fn compile(source: &mut Source<'_>) -> Result<Option<MaxBody>, Invalid> {
        let Some(max) = source.config.max_body else { return Ok(None) };
        Ok(Some(MaxBody { rule: source.rule("max_body", max.to_string()), max: max.0 }))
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

    fn add_body_filters(&self, _: &Visit, body: Body, chain: &mut BodyStream) {
        if body == Body::Request {
            chain.add(SizeLimit { remaining: self.max });
        }
    }

    fn http_only(&self) -> Option<&'static str> {
        Some("max_body")
    }
}

impl BodyFilter for SizeLimit {
    fn poll(&mut self, _: &mut Context<'_>, input: &mut Chunk) -> Filtered {
        self.remaining = self.remaining.checked_sub(input.data.len() as u64).ok_or(FilterError::TooLarge)?;
        Poll::Ready(Ok(input.split(usize::MAX)))
    }
}
