//! `cors`: the choice of the policy that applies, and the response to a preflight request.

use std::sync::Arc;

use piko_units::Invalid;

use crate::cors::Cors;
use crate::request::Stop;
use crate::rule::{Decision, Rule};
use crate::step::{Check, Compile, Context, PolicyStep, Source, Visit};

/// Selects the most specific policy of the first endpoint that has one. It then applies to every response, also to a
/// denial.
pub(super) struct SelectCors(Arc<Cors>);

/// Responds to a preflight request, which never has credentials.
pub(super) struct Preflight;

impl Compile for SelectCors {
    fn compile(source: &mut Source<'_>) -> Result<Option<SelectCors>, Invalid> {
        let Some(config) = &source.config.cors else { return Ok(None) };
        let rule = source.rule("cors", config.origins.join(", "));
        Ok(Some(SelectCors(Arc::new(Cors::new(rule, config)))))
    }
}

impl PolicyStep for SelectCors {
    fn rules(&self) -> Vec<&Rule> {
        vec![&self.0.rule]
    }

    fn check<'a>(&'a self, cx: &'a mut Context<'_>, visit: &'a mut Visit) -> Check<'a> {
        if cx.selects_cors && visit.is_exact {
            cx.effects.cors = Some(self.0.clone());
        }
        Check::Ready(Ok(()))
    }

    fn cors(&self) -> Option<&Cors> {
        Some(&self.0)
    }

    fn http_only(&self) -> Option<&'static str> {
        Some("cors")
    }
}

impl PolicyStep for Preflight {
    fn check<'a>(&'a self, cx: &'a mut Context<'_>, _: &'a mut Visit) -> Check<'a> {
        let method = &cx.request.head.method;
        if method != http::Method::OPTIONS {
            return Check::Ready(Ok(()));
        }
        let Some(cors) = &cx.effects.cors else { return Check::Ready(Ok(())) };
        let Some(response) = cors.preflight(method, &cx.request.headers(cx.edits)) else {
            return Check::Ready(Ok(()));
        };
        // Recording needs the context mutably.
        let cors = cors.clone();
        cx.record(&cors.rule, Decision::Allowed);
        Check::Ready(Err(Stop::Respond(Box::new(response))))
    }
}
