//! Error codes, logs, metrics and traces.

mod codes;
mod error_fields;
mod errors;
mod lasting_faults;
mod logs;
mod metrics;
mod outbound;
mod traces;
