//! The plugins as methods of `any_of`.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::HeaderName;
use piko_plugin_host::{Authentication, Exchange, Protocol, RequestHead, TlsInfo};
use piko_policy::{AuthPlugins, Failure, PluginCall, PluginVerdict};
use piko_units::Secret;
use smol_str::{SmolStr, ToSmolStr as _};

use super::error::failure;
use super::head::{claims_json, into_response};
use crate::plugins::LiveChain;

/// The plugins of one attempt, while its policies are evaluated.
pub(in crate::proxy) struct Authenticators<'a> {
    pub(in crate::proxy) chain: &'a LiveChain,
    /// The plugins' state, which is `None` until a plugin is needed. The request hooks continue from it.
    pub(in crate::proxy) exchange: &'a mut Option<Box<Exchange>>,
    /// The last plugin that has denied the request or failed.
    pub(in crate::proxy) objector: Option<SmolStr>,
    pub(in crate::proxy) tls: Option<&'a Arc<TlsInfo>>,
    pub(in crate::proxy) token: Option<&'a Secret>,
    pub(in crate::proxy) generation: u64,
}

impl Authenticators<'_> {
    /// Returns the plugins' state, and starts it on first use. Returns `None` if the node has no plugins.
    fn exchange(&mut self) -> Option<&mut Exchange> {
        if self.exchange.is_none() {
            *self.exchange = Some(Box::new(self.chain.current()?.start()));
        }
        self.exchange.as_deref_mut()
    }

    fn head(&self, call: PluginCall<'_>) -> RequestHead {
        let request = call.request;
        let identity = &request.token.admitted;
        RequestHead {
            method: request.head.method.clone(),
            target: call.target,
            authority: request.host.into(),
            scheme: SmolStr::new_static(if request.is_secure { "https" } else { "http" }),
            client: request.client.ip(),
            connection: (request.protocol == piko_wire::Protocol::Tcp).then_some(Protocol::Tcp),
            tls: self.tls.cloned(),
            claims: identity.claims.as_deref().map(claims_json),
            token: self.token.cloned(),
            tenant: identity.tenant.as_ref().map(|tenant| tenant.as_str().into()),
            endpoint: Some(call.endpoint.to_smolstr()),
            via: Vec::new(),
            headers: Arc::new(call.headers),
            state: None,
            generation: Some(self.generation.into()),
        }
    }
}

impl AuthPlugins for Authenticators<'_> {
    fn authenticate<'a>(&'a mut self, call: PluginCall<'a>) -> BoxFuture<'a, Result<PluginVerdict, Failure>> {
        let plugin = call.plugin;
        let head = self.head(call);
        Box::pin(async move {
            let result = self.exchange().ok_or(Failure::Plugin)?.authenticate(plugin, head).await;
            if matches!(result, Ok(Authentication::Denied(_)) | Err(_)) {
                self.objector = Some(plugin.into());
            }
            Ok(match result.map_err(failure)? {
                Authentication::Allowed { claims, edits } => PluginVerdict::Allowed { claims, edits },
                Authentication::Skipped(challenge) => PluginVerdict::Skipped(challenge),
                Authentication::Denied(response) => PluginVerdict::Denied(into_response(response)),
            })
        })
    }

    fn reserve_headers(&mut self, plugin: &str) -> &[HeaderName] {
        self.exchange().map_or(&[], |exchange| exchange.reserve_headers(plugin))
    }
}
