//! The `body` interface: the end of a body that is being transformed.

use crate::bindings::api::body;
use crate::bindings::api::types::{EditError, Header};
use crate::hooks::Hook;
use crate::store::State;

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
