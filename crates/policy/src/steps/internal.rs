//! `internal`: an endpoint that only routes, plugins and forward auth reach.

use crate::failure::Failure;
use crate::step::{Check, Context, PolicyStep, Visit};

/// Responds to a client that names the endpoint as if it did not exist.
pub(super) struct Hide;

impl PolicyStep for Hide {
    fn check<'a>(&'a self, cx: &'a mut Context<'_>, _: &'a mut Visit) -> Check<'a> {
        let Some(rule) = cx.hidden_by else { return Check::Ready(Ok(())) };
        let failure = if cx.effects.is_permitted { Failure::EndpointUnknown } else { Failure::NotPermitted };
        Check::Ready(cx.deny(rule, failure))
    }
}
