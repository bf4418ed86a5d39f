//! The `body` interface: the end of a body that is being transformed.

use crate::call::store::State;
use crate::contract::bindings::api::body;
use crate::contract::bindings::api::types::{EditError, Header};
use crate::contract::hooks::Hook;

impl body::Host for State {
    fn finish(&mut self) -> Result<(), EditError> {
        self.subject.only_in(&[Hook::Transform])?.changes().ends_body = true;
        Ok(())
    }

    fn trailers(&mut self) -> Vec<Header> {
        self.subject.only_in(&[Hook::Transform]).map(|subject| subject.overlay.list()).unwrap_or_default()
    }

    fn set_trailer(&mut self, name: String, value: Vec<u8>) -> Result<(), EditError> {
        self.subject.only_in(&[Hook::Transform])?.overlay.set(&name, value)
    }

    fn remove_trailer(&mut self, name: String) -> Result<(), EditError> {
        self.subject.only_in(&[Hook::Transform])?.overlay.remove(&name)
    }
}
