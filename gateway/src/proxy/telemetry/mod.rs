//! The records that a request leaves behind: a line in the [`access_log`], and the spans of its [`trace`].

pub(super) mod access_log;
pub(super) mod trace;
