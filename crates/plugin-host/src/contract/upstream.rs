//! A plugin's choice of an agent.

use piko_units::fold_name;
use smol_str::SmolStr;

use crate::contract::bindings::api::types::EditError;

/// Maximum length of an agent's ID.
const MAX_ID: usize = 32;

/// The arguments of `request.set-upstream`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChosenUpstream {
    /// The chosen agent's ID. It is well formed, but there may be no such agent.
    pub id: SmolStr,
    /// Whether no other agent may serve the request.
    pub is_strict: bool,
    /// The endpoint that the request had when the choice was made.
    endpoint: Option<SmolStr>,
}

impl ChosenUpstream {
    pub(crate) fn new(
        id: &str,
        is_strict: bool,
        endpoint: Option<SmolStr>,
    ) -> Result<ChosenUpstream, EditError> {
        let is_id_byte = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
        if !(1..=MAX_ID).contains(&id.len()) || !id.bytes().all(is_id_byte) {
            return Err(EditError::InvalidValue);
        }
        Ok(ChosenUpstream { id: id.into(), is_strict, endpoint })
    }

    /// Whether the choice was made for this endpoint, in any spelling.
    pub(crate) fn is_for(&self, endpoint: Option<&SmolStr>) -> bool {
        self.endpoint.as_deref().map(fold_name) == endpoint.map(|name| fold_name(name))
    }
}
