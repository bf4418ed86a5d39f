//! Finished spans, as passed to the exporter.

use std::time::SystemTime;

use smol_str::SmolStr;

use super::context::Context;

/// A span that has ended.
#[derive(Debug, Clone, PartialEq)]
pub struct Span {
    /// The trace and span IDs.
    pub context: Context,
    /// The parent span.
    pub parent: Option<Parent>,
    /// The span kind.
    pub kind: Kind,
    /// The operation: an HTTP method, or `tunnel`.
    pub name: SmolStr,
    /// The start time.
    pub start: SystemTime,
    /// The end time.
    pub end: SystemTime,
    /// Attributes, named after OpenTelemetry's semantic conventions where possible.
    pub attributes: Vec<Attribute>,
    /// Events during the span.
    pub events: Vec<Event>,
    /// The error code, if it failed (docs/reference/errors.md).
    pub failure: Option<&'static str>,
}

/// The parent of a span.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Parent {
    /// The span ID.
    pub span: u64,
    /// Whether the parent belongs to another process.
    pub remote: bool,
}

/// The OpenTelemetry span kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// An incoming request.
    Server,
    /// An outgoing request.
    Client,
}

/// A span attribute: name and value.
pub type Attribute = (&'static str, Value);

/// An attribute value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    /// Text. Short values are inline, which avoids allocating on a worker and freeing on the exporter's thread.
    Text(SmolStr),
    /// A number.
    Number(i64),
}

impl From<&str> for Value {
    fn from(text: &str) -> Value {
        Value::Text(text.into())
    }
}

impl From<SmolStr> for Value {
    fn from(text: SmolStr) -> Value {
        Value::Text(text)
    }
}

impl From<u16> for Value {
    fn from(number: u16) -> Value {
        Value::Number(number.into())
    }
}

impl From<usize> for Value {
    fn from(number: usize) -> Value {
        Value::Number(number.try_into().unwrap_or(i64::MAX))
    }
}

/// An event within a span.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The event name.
    pub name: &'static str,
    /// The timestamp.
    pub at: SystemTime,
    /// The event's attributes.
    pub attributes: Vec<Attribute>,
}
