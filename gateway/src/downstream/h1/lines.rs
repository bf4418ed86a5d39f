//! Line sections of request heads.

pub(crate) use piko_wire::http1::lines::{HeaderError, Lines, Malformed, parse_section};
