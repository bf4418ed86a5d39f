//! Exit codes from sysexits.h, and the errors that map to them.

/// The server is unreachable (`EX_UNAVAILABLE`).
pub(crate) const UNREACHABLE: u8 = 69;
/// Permission was denied (`EX_NOPERM`).
pub(crate) const NOT_PERMITTED: u8 = 77;
/// The configuration is invalid (`EX_CONFIG`).
pub(crate) const BAD_CONFIG: u8 = 78;

/// The exit codes, for `piko --help`.
pub(crate) const HELP: &str = "Exit codes: 0 success, 1 failure, 2 usage error, 69 unreachable, 77 not permitted, 78 invalid configuration.";

/// An error that exits with [`BAD_CONFIG`].
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct BadConfig(pub(crate) String);

/// An error that exits with [`NOT_PERMITTED`].
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct NotPermitted(pub(crate) String);
