//! `access.any_of`: the first method that succeeds admits the request.

use std::sync::Arc;

use http::HeaderValue;
use http::header::AUTHORIZATION;
use piko_auth::Denied;
use piko_units::Invalid;
use piko_wire::Protocol;
use piko_wire::header_log::{PasswordOwner, Recipient};
use piko_wire::headers::is_bearer;
use smol_str::{SmolStr, ToSmolStr as _};

use super::token::has_escaped_denial;
use crate::auth::denial::Denial;
use crate::auth::file_credential::{FileCredential, Proof};
use crate::auth::login;
use crate::auth::method::Method;
use crate::auth::plugin::{PluginCall, PluginMethod};
use crate::auth::request::{AuthRequest, AuthResult, Identity};
use crate::failure::Failure;
use crate::matcher::claims::ClaimRules;
use crate::request::client_address::Distrust;
use crate::request::{Assumed, Stop};
use crate::rule::{Decision, Rule};
use crate::step::{Check, Compile, Context, PolicyStep, Source, Trust, Visit};

pub(super) struct AnyOf {
    /// The pattern of the entry that has this step.
    pattern: SmolStr,
    /// The rule that a denial is attributed to, since no single method is responsible for it.
    rule: Rule,
    methods: Vec<(Rule, Method)>,
    /// Whether denials take effect. A dry run neither denies a request nor takes its `Authorization` from the service.
    enforce: bool,
}

impl Compile for AnyOf {
    fn compile(source: &mut Source<'_>) -> Result<Option<AnyOf>, Invalid> {
        let Some(access) = &source.config.access else { return Ok(None) };
        let Some(configs) = &access.any_of else { return Ok(None) };
        let mut methods = Vec::new();
        for (i, method) in configs.iter().enumerate() {
            let key = format!("access.any_of[{i}]");
            let method =
                Method::new(method, source.loaded.as_deref_mut()).map_err(|e| source.invalid(&key, e))?;
            methods.push((source.rule(&key, method.summary()), method));
        }
        let names: Vec<_> = methods.iter().map(|(_, method)| method.name()).collect();
        let rule = source.rule("access.any_of", format!("one of: {}", names.join(", ")));
        Ok(Some(AnyOf { pattern: source.pattern.into(), rule, methods, enforce: access.enforce }))
    }
}

impl PolicyStep for AnyOf {
    fn rules(&self) -> Vec<&Rule> {
        self.methods.iter().map(|(rule, _)| rule).collect()
    }

    fn counted_rules(&self) -> Vec<&Rule> {
        [self.rules(), vec![&self.rule]].concat()
    }

    fn check<'a>(&'a self, cx: &'a mut Context<'_>, visit: &'a mut Visit) -> Check<'a> {
        for (_, method) in &self.methods {
            self.reserve_headers(method, cx, visit);
            if let Method::Plugin(plugin) = method {
                self.offer(plugin, cx, visit);
            }
        }
        cx.replaces_token |= self.enforce && visit.replaces_token;
        // Browsers also send a password to public routes, and when another method admits the request.
        if cx.request.head.headers.get(AUTHORIZATION).is_some_and(|value| self.owns(value)) {
            cx.edits.claim_password(PasswordOwner::Node);
        }
        if visit.is_public || visit.is_authenticated || cx.follows_preflight {
            return Check::Ready(Ok(()));
        }
        Check::Pending(Box::pin(self.authenticate(cx, visit)))
    }

    fn owns(&self, authorization: &HeaderValue) -> bool {
        self.enforce && self.methods.iter().any(|(_, method)| method.owns(authorization))
    }

    fn trust_in(&self, proof: &Proof) -> Option<Trust> {
        let is_trusted = !self.enforce || self.methods.iter().any(|(_, method)| proof.is_trusted_by(method));
        Some(if is_trusted { Trust::Kept } else { Trust::Withdrawn })
    }

    fn guards(&self) -> Vec<&'static str> {
        let methods = || self.methods.iter().map(|(_, method)| method);
        let admits_all = methods().any(|method| matches!(method, Method::Ips(ips) if ips.is_universal()));
        if !self.enforce || admits_all {
            return Vec::new();
        }
        methods().map(Method::name).collect()
    }

    fn authenticates(&self) -> bool {
        self.enforce
    }

    /// The service may trust the identity headers, which a TCP client could forge.
    fn http_only(&self) -> Option<&'static str> {
        self.methods.iter().any(|(_, method)| !matches!(method, Method::Ips(_))).then_some("access.any_of")
    }
}

impl AnyOf {
    /// Removes the client's copies of the headers that only `method` may set. They are removed even if another method
    /// or a public route admits the request.
    fn reserve_headers(&self, method: &Method, cx: &mut Context<'_>, visit: &Visit) {
        let of_plugin = match (method, &mut cx.plugins) {
            (Method::Plugin(plugin), Some(plugins)) => plugins.reserve_headers(&plugin.name),
            _ => &[],
        };
        // Of all that `Authorization` can hold, only a bearer value that is not the node's own token can be a plugin's
        // key.
        let may_be_key = || {
            let mut values = cx.request.head.headers.get_all(AUTHORIZATION).iter();
            cx.request.token.claims().is_none() && values.any(is_bearer)
        };
        let of_plugin = of_plugin.iter().filter(|name| *name != AUTHORIZATION || may_be_key());
        for name in method.reserved_headers().iter().chain(of_plugin) {
            if self.enforce || name != AUTHORIZATION {
                cx.edits.reserve(visit.number, name);
            }
        }
    }

    /// Records that the plugin is only one of several methods here, so that a request may pass without its approval.
    /// That weakens the plugin as a guard, so only an exactly matching entry of the configuration file can do it.
    fn offer(&self, plugin: &PluginMethod, cx: &mut Context<'_>, visit: &Visit) {
        if !self.enforce || !visit.is_exact || visit.is_dynamic {
            return;
        }
        let offer = (plugin.name.clone(), cx.destination.endpoint.to_smolstr());
        if !cx.effects.alternatives.contains(&offer) {
            cx.effects.alternatives.push(offer);
        }
    }

    /// Tries the methods in order. If none succeeds, denies the request with the most useful of their reasons.
    async fn authenticate(&self, cx: &mut Context<'_>, visit: &mut Visit) -> Result<(), Stop> {
        // If a router has led the request here from an endpoint that denied its token, only that token can admit it.
        // If it does not, the other methods are skipped, so that no auth service hears of the request.
        let needs_token = self.enforce && has_escaped_denial(cx) && !cx.request.token.permits(cx.destination);
        let mut denial = Denial::default();
        for (rule, method) in &self.methods {
            if needs_token && !matches!(method, Method::Token(_)) {
                continue;
            }
            let result = match method {
                Method::Plugin(plugin) => Some(check_plugin(plugin, cx).await),
                _ => check(method, cx, visit).await,
            };
            let Some(result) = result else { continue };
            if let Some(identity) = denial.add(result) {
                cx.record(rule, Decision::Allowed);
                self.admit(method, identity, cx, visit);
                return Ok(());
            }
            // A client whose token is expired or invalid gets that reason, rather than a generic one.
            if matches!(method, Method::Token(_))
                && let Err(denied) = cx.request.token.status
                && !matches!(denied, Denied::Missing | Denied::Unsupported)
            {
                denial.unauthenticated = Some(Failure::Denied(denied));
            }
        }

        if needs_token {
            return Err(Failure::NotPermitted.into());
        }
        if self.enforce {
            let challenges = denial.challenges.drain(..);
            cx.effects.error_headers.extend(challenges.map(|value| (http::header::WWW_AUTHENTICATE, value)));
        }
        cx.effects.response_headers.append(&mut denial.response_headers);
        cx.effects.distrust = denial.distrust;
        cx.violate(&self.rule, self.enforce, denial.into_stop())
    }

    /// Records that `method` has verified the client, along with its header edits and its credential.
    fn admit(&self, method: &Method, mut identity: Identity, cx: &mut Context<'_>, visit: &mut Visit) {
        // `is_authenticated` skips this entry's methods after a reroute, so it must stay false for a method whose result
        // depends on the endpoint, path or request method. A token lists endpoints, and external code sees all three.
        visit.is_authenticated = !method.is_external() && !matches!(method, Method::Token(_));
        // The tenant's own key has verified this token, so accepting it does not replace that key. The entry therefore
        // need not name the tenant.
        if self.enforce && visit.is_exact && matches!(method, Method::Token(_)) {
            cx.replaces_token = true;
            cx.has_accepted_token = true;
        }
        if method.is_external() {
            cx.effects.depends_on_query = true;
            let mut edits = std::mem::take(&mut identity.edits);
            if !self.enforce {
                edits.retain(|(edit, _)| edit.name() != AUTHORIZATION);
            }
            cx.edits.record_auth_edits(visit.number, edits);
        }
        if self.enforce
            && let Some(credential) =
                FileCredential::new(&self.pattern, method, &identity, cx.request.certificates, cx.destination)
        {
            cx.effects.file_credentials.push(Arc::new(credential));
        }
        cx.effects.admit(method.name(), identity);
    }
}

/// Tries any method but a plugin. Returns `None` if the method does not apply, so that no credential could help.
async fn check(method: &Method, cx: &Context<'_>, visit: &Visit) -> Option<AuthResult> {
    let request = cx.request;
    let stripped = &cx.effects.stripped;
    let recipient = match method {
        Method::Forward(_) => Recipient::AuthService(visit.number),
        _ => Recipient::Policy,
    };
    let headers = cx.edits.borrowed_view(&request.head.headers, recipient);
    let auth = AuthRequest::new(request, &headers);
    Some(match (method, cx.assumed) {
        (Method::Ips(networks), _) => match request.client.check_allow_list(networks) {
            Ok(()) => AuthResult::Allowed(Identity::default()),
            Err(denial) => AuthResult::Distrusted(denial.distrust()?),
        },
        (Method::Token(rules), _) => check_token(rules, cx),
        // The certificate is the visitor's, and an auth service may decide by the visitor's address.
        (
            Method::Forward(_) | Method::ClientCert(_) | Method::Unloaded("forward_auth" | "client_cert"),
            _,
        ) if request.client.is_for_foreign_page() => AuthResult::Distrusted(Distrust::ForeignPage),
        (Method::Login { .. }, _) if request.protocol != Protocol::Http => return None,
        (_, Some(assumed)) => assume(method, assumed),
        // The next three futures are boxed, because their slow paths would inflate the future of every method.
        (Method::Login { name, rules }, None) => {
            Box::pin(login::check(cx.logins?, name, rules, &auth, stripped)).await
        }
        (Method::Basic(basic), None) => Box::pin(basic.check(&auth)).await,
        (Method::Forward(forward), None) => {
            Box::pin(forward.check(&auth, stripped, &cx.destination.endpoint.tenant, request.endpoints)).await
        }
        (Method::ClientCert(certificates), None) => certificates.check(&auth),
        (Method::Unloaded(_) | Method::Plugin(_), None) => return None,
    })
}

/// Tries a plugin. Unlike the other methods, it needs the context mutably.
async fn check_plugin(plugin: &PluginMethod, cx: &mut Context<'_>) -> AuthResult {
    // A plugin may decide by the visitor's address or certificate.
    if cx.request.client.is_for_foreign_page() {
        return AuthResult::Distrusted(Distrust::ForeignPage);
    }
    if let Some(assumed) = cx.assumed {
        if assumed.passes_plugins {
            return AuthResult::Allowed(Identity::default());
        }
        if assumed.via != Some("plugin") {
            return AuthResult::Unauthenticated(None);
        }
        return plugin.admit(assumed.claims, Vec::new());
    }
    let Some(plugins) = &mut cx.plugins else { return AuthResult::Unavailable(Failure::Plugin) };
    let hides_password = cx.hides_password || cx.edits.password_owner() != PasswordOwner::Service;
    let endpoint = &cx.destination.endpoint;
    let call = PluginCall::new(&plugin.name, cx.request, endpoint, &cx.effects.stripped, hides_password);
    plugin.check(*plugins, call).await
}

fn check_token(rules: &ClaimRules, cx: &Context<'_>) -> AuthResult {
    let token = cx.request.token;
    let claims = match (token.status, token.claims()) {
        (Ok(()), Some(claims)) => claims,
        (Err(Denied::KeysUnavailable), _) => {
            return AuthResult::Unavailable(Failure::Denied(Denied::KeysUnavailable));
        }
        _ => return AuthResult::Unauthenticated(Some(HeaderValue::from_static("Bearer"))),
    };
    // A token from another issuer lists no endpoints; the claim rules take their place, but not across tenants.
    let by_claims = !rules.is_empty()
        && !claims.contains_key("piko")
        && token.admitted.tenant == cx.destination.endpoint.tenant;
    if (by_claims || token.permits(cx.destination)) && rules.allows(claims) {
        AuthResult::Allowed(Identity::of_claims(claims))
    } else {
        AuthResult::Forbidden
    }
}

/// Decides for a simulated client, whose credential is taken to be valid for the one method that it names.
fn assume(method: &Method, assumed: Assumed<'_>) -> AuthResult {
    match method {
        _ if assumed.via != Some(method.name()) => AuthResult::Unauthenticated(None),
        Method::Login { rules, .. } if !rules.allows(assumed.claims) => AuthResult::Forbidden,
        _ => AuthResult::Allowed(Identity::of_claims(assumed.claims)),
    }
}
