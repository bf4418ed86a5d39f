//! An endpoint that is not served, because its policy is invalid or missing.

use crate::failure::Failure;
use crate::rule::Rule;
use crate::step::{Check, Context, PolicyStep, Visit};

pub(crate) struct Closed(pub(crate) Rule);

impl PolicyStep for Closed {
    fn rules(&self) -> Vec<&Rule> {
        vec![&self.0]
    }

    fn check<'a>(&'a self, cx: &'a mut Context<'_>, _: &'a mut Visit) -> Check<'a> {
        Check::Ready(cx.deny(&self.0, Failure::PolicyUnavailable))
    }

    fn guards(&self) -> Vec<&'static str> {
        vec!["closed"]
    }

    /// No client passes, so a listener that needs authenticated clients may wait for its policy.
    fn authenticates(&self) -> bool {
        true
    }

    /// The policy that follows may be for HTTP only.
    fn http_only(&self) -> Option<&'static str> {
        Some("a missing policy")
    }
}
