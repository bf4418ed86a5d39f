//! The admission of a request, without a node: which endpoint it is for, and whether that endpoint's policy lets it
//! through. The node, `piko explain` and `piko config test` all call this code.
//!
//! A [`PolicySet`] is the compiled form of `proxy.endpoints`. [`resolve`] finds a request's tenant and endpoint, and an
//! [`Evaluation`] takes it through the steps that `steps/mod.rs` lists. It appends its edits of the request's headers
//! to a [`piko_wire::header_log::HeaderLog`], and keeps all else that remains to be applied in a [`PolicyState`]. The
//! crate opens no port, and sees the cluster only through [`Endpoints`].
//!
//! The modules form layers, and each uses only those that are listed before it:
//!
//! | Modules | Role |
//! |---|---|
//! | `failure`, `matcher`, `rule`, `head`, `share`, `config` | Error codes, settings and other building blocks |
//! | `resolve`, `request` | A request's tenant and endpoint, and the request as policies see it |
//! | `auth`, `cors`, `limit`, `route` | The mechanisms that steps apply |
//! | `effects`, `step`, `steps` | The interface of a step, and the steps in their order |
//! | `set`, `loader` | The compiled policies of a configuration |
//! | `admission`, `listener`, `simulate` | The passage of one request through those policies |

mod admission;
mod auth;
pub mod config;
mod cors;
mod effects;
mod failure;
pub mod head;
mod limit;
mod listener;
mod loader;
mod matcher;
mod request;
mod resolve;
mod route;
mod rule;
mod set;
pub mod share;
mod simulate;
mod step;
mod steps;
#[cfg(test)]
mod tests;

pub use admission::authorize::authorize;
pub use admission::departure::depart;
pub use admission::evaluate::Evaluation;
pub use admission::foreign_page::{ForeignPage, Sites};
pub use admission::state::PolicyState;
pub use admission::token_holder::name_token_holder;
pub use auth::file_credential::FileCredential;
pub use auth::plugin::{AuthPlugins, PluginCall, PluginVerdict, record_plugin_identity};
pub use auth::request::{is_identity_header, remove_identity};
pub use effects::Step;
pub use failure::{Failure, Reply};
pub use listener::as_sent::AsSent;
pub use listener::guard::{ListenerDecision, ListenerGuard};
pub use loader::PolicyLoader;
pub use matcher::networks::Networks;
pub use matcher::pattern::PatternMap;
pub use request::body::Body;
pub use request::client_address::{ClientAddress, Distrust};
pub use request::{PolicyRequest, Stop};
pub use resolve::destination::{Endpoints, Liveness, RequestedName, ResolvedEndpoint};
pub use resolve::domains::{Domains, normal_domain, parse_name, parse_tcp_target};
pub use resolve::{CustomDomains, RequestHead, Resolution, Selector, Token, resolve};
pub use rule::Decision;
pub use set::endpoint::{EndpointPolicy, PolicySummary};
pub use set::entry::DynamicEntry;
pub use set::protection::Protection;
pub use set::protocols::{PluginHooks, Served};
pub use set::{PolicySet, Settings};
pub use simulate::{Simulated, SimulatedRequest, Simulation, Verdict};
