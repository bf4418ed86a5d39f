//! Exit codes from sysexits.h, and the errors that map to them.

/// The server is unreachable (`EX_UNAVAILABLE`).
pub(super) const UNREACHABLE: u8 = 69;
/// Permission was denied (`EX_NOPERM`).
pub(super) const NOT_PERMITTED: u8 = 77;
/// The configuration is invalid (`EX_CONFIG`).
pub(super) const BAD_CONFIG: u8 = 78;

/// An error that exits with [`BAD_CONFIG`].
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct BadConfig(pub(super) String);

/// An error that exits with [`NOT_PERMITTED`].
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct NotPermitted(pub(super) String);
