//! Parsing of queries and building of responses, for all routes.

pub(crate) mod query;
pub(crate) mod response;
