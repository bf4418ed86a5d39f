//! The admission of a request, without a node: which endpoint it is for, and whether that endpoint's policy lets it
//! through. The node, `piko explain` and `piko config test` all call this code.
//!
//! A [`PolicySet`] is the compiled form of `proxy.endpoints`. [`resolve`] finds a request's tenant and endpoint, and an
//! [`Evaluation`] takes it through the steps that `steps/mod.rs` lists. It appends its edits of the request's headers to
//! a [`piko_wire::header_log::HeaderLog`], and keeps all else that remains to be applied in a [`PolicyState`]. The crate
//! opens no port, and sees the cluster only through [`Endpoints`].

mod attempts;
mod auth;
mod authorize;
mod body;
mod client_address;
pub mod config;
mod cors;
mod departure;
mod effects;
mod endpoint;
mod entry;
mod evaluate;
mod failure;
pub mod head;
mod limit;
mod listener;
mod loader;
mod matcher;
mod protection;
mod protocols;
mod request;
mod resolve;
mod route;
mod rule;
mod set;
pub mod share;
mod simulate;
mod state;
mod step;
mod steps;
#[cfg(test)]
mod tests;
mod token_holder;
mod webdav;

pub use auth::file_credential::FileCredential;
pub use auth::plugin::{AuthPlugins, PluginCall, PluginVerdict, record_plugin_identity};
pub use auth::request::{is_identity_header, remove_identity};
pub use authorize::authorize;
pub use body::Body;
pub use client_address::{ClientAddress, Distrust};
pub use departure::depart;
pub use effects::Step;
pub use endpoint::{EndpointPolicy, PolicySummary};
pub use entry::DynamicEntry;
pub use evaluate::Evaluation;
pub use failure::{Failure, Reply};
pub use listener::as_sent::AsSent;
pub use listener::guard::{ListenerDecision, ListenerGuard};
pub use loader::PolicyLoader;
pub use matcher::networks::Networks;
pub use matcher::pattern::PatternMap;
pub use protection::Protection;
pub use protocols::{PluginHooks, Served};
pub use request::{PolicyRequest, Stop};
pub use resolve::destination::{Endpoints, Liveness, RequestedName, ResolvedEndpoint};
pub use resolve::domains::{Domains, normal_domain, parse_name, parse_tcp_target};
pub use resolve::page::{ForeignPage, Sites};
pub use resolve::{CustomDomains, RequestHead, Resolution, Selector, Token, resolve};
pub use rule::Decision;
pub use set::{PolicySet, Settings};
pub use simulate::{Simulated, SimulatedRequest, Simulation, Verdict};
pub use state::PolicyState;
pub use token_holder::name_token_holder;
