//! Authorization of admin requests.

pub(crate) mod authorize;
pub(crate) mod joining;
