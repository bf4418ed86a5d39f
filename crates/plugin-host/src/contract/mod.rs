//! The WIT contracts: their bindings, and the heads and edits that cross them.

pub(crate) mod bindings;
pub(crate) mod handles;
pub(crate) mod head;
pub(crate) mod hooks;
pub(crate) mod overlay;
pub(crate) mod released;
pub(crate) mod request_state;
pub(crate) mod upstream;
