//! `access.deny_ips` and `access.allow_ips`: rules on the client's address, checked in that order.

use piko_units::Invalid;

use crate::failure::Failure;
use crate::matcher::networks::Networks;
use crate::request::Stop;
use crate::rule::Rule;
use crate::step::{Check, Compile, Context, PolicyStep, Source, Visit};

pub(super) struct IpLists {
    lists: Vec<(Rule, Networks, ListKind)>,
    enforce: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ListKind {
    Allow,
    Deny,
}

impl Compile for IpLists {
    fn compile(source: &mut Source<'_>) -> Result<Option<IpLists>, Invalid> {
        let Some(access) = &source.config.access else { return Ok(None) };
        let allowed = access.allow_ips.as_deref().unwrap_or_default();
        let mut lists = Vec::new();
        for (key, list, kind) in [
            ("access.deny_ips", &access.deny_ips[..], ListKind::Deny),
            ("access.allow_ips", allowed, ListKind::Allow),
        ] {
            if !list.is_empty() {
                let networks = Networks::parse(list).map_err(|e| source.invalid(key, e))?;
                lists.push((source.rule(key, networks.to_string()), networks, kind));
            }
        }
        Ok((!lists.is_empty()).then_some(IpLists { lists, enforce: access.enforce }))
    }
}

impl PolicyStep for IpLists {
    fn rules(&self) -> Vec<&Rule> {
        self.lists.iter().map(|(rule, ..)| rule).collect()
    }

    fn guards(&self) -> Vec<&'static str> {
        let restricts =
            self.lists.iter().any(|(_, ips, kind)| *kind == ListKind::Allow && !ips.is_universal());
        if self.enforce && restricts { vec!["ips"] } else { Vec::new() }
    }

    fn check<'a>(&'a self, cx: &'a mut Context<'_>, _: &'a mut Visit) -> Check<'a> {
        Check::Ready(self.check_client(cx))
    }
}

impl IpLists {
    /// Checks the client against each list. An unknown address passes neither, but a simulation without one skips them.
    fn check_client(&self, cx: &mut Context<'_>) -> Result<(), Stop> {
        for (rule, networks, kind) in &self.lists {
            let client = cx.request.client;
            let result = match kind {
                ListKind::Allow => client.check_allow_list(networks),
                ListKind::Deny => client.check_deny_list(networks),
            };
            match result {
                Ok(()) => cx.effects.trace(rule, "allowed"),
                Err(_) if client.ip().is_none() && cx.assumed.is_some() => cx.effects.trace(rule, "skipped"),
                Err(denial) => {
                    cx.effects.distrust = denial.distrust();
                    cx.violate(rule, self.enforce, Failure::AccessDenied)?;
                }
            }
        }
        Ok(())
    }
}
