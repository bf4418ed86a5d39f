//! `access.allow_destinations`: a limit on the addresses that clients may name behind a listener.

use piko_units::Invalid;
use piko_wire::{DestinationAddr, DestinationList};

use crate::failure::Failure;
use crate::rule::Rule;
use crate::step::{Check, Compile, Context, PolicyStep, Source, Visit};

pub(super) struct AllowDestinations {
    rule: Rule,
    list: DestinationList,
    enforce: bool,
}

impl Compile for AllowDestinations {
    fn compile(source: &mut Source<'_>) -> Result<Option<AllowDestinations>, Invalid> {
        const KEY: &str = "access.allow_destinations";
        let Some(access) = &source.config.access else { return Ok(None) };
        let Some(items) = &access.allow_destinations else { return Ok(None) };
        let list = DestinationList::parse(items).map_err(|(_, e)| source.invalid(KEY, e.to_string()))?;
        Ok(Some(AllowDestinations {
            rule: source.rule(KEY, items.join(", ")),
            list,
            enforce: access.enforce,
        }))
    }
}

impl PolicyStep for AllowDestinations {
    fn rules(&self) -> Vec<&Rule> {
        vec![&self.rule]
    }

    fn check<'a>(&'a self, cx: &'a mut Context<'_>, _: &'a mut Visit) -> Check<'a> {
        let result = match DestinationAddr::of(&cx.request.head.headers) {
            Some(destination) if !self.list.matches(&destination) => {
                return Check::Ready(cx.violate(&self.rule, self.enforce, Failure::DestinationNotAllowed));
            }
            Some(_) => "allowed",
            None => "skipped",
        };
        cx.effects.trace(&self.rule, result);
        Check::Ready(Ok(()))
    }
}
