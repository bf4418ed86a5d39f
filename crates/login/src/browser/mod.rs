//! The HTTP exchange with the browser.

pub(crate) mod chooser;
pub(crate) mod cookies;
pub(crate) mod page;
pub(crate) mod request;
pub(crate) mod response;
