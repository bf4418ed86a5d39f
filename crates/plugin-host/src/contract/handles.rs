//! Host types for the contract's resources. They are empty because a call sees only one request or response.

/// The request handle.
#[allow(unreachable_pub, reason = "the generated bindings export it again")]
pub struct RequestRes;
/// The response handle.
#[allow(unreachable_pub, reason = "the generated bindings export it again")]
pub struct ResponseRes;
