//! The plugins' part of an explanation.

use piko_plugin_host::Chain;
use piko_wire::{EndpointKey, RouteId};
use smol_str::{SmolStr, ToSmolStr as _};

use crate::route::Router;
use crate::route::preference::agent_id;
use crate::snapshot::Snapshot;

/// Maximum agents that a note lists.
const MAX_SHOWN_IDS: usize = 8;

/// The plugins that would see a request after its policies, in order. `methods` has the plugins that `any_of` offers, each
/// with an endpoint on the way.
pub(super) fn in_order(
    snapshot: &Snapshot,
    endpoint: Option<&EndpointKey>,
    via: &[SmolStr],
    methods: &[(SmolStr, SmolStr)],
) -> Vec<String> {
    let Some(chain) = snapshot.plugins.current() else { return Vec::new() };
    let name = endpoint.map(EndpointKey::to_smolstr);
    let is_required_at = |plugin: &String, at: Option<&SmolStr>| {
        let is_offered = methods.iter().any(|(offered, endpoint)| offered == plugin && Some(endpoint) == at);
        !is_offered && chain.matching(at, &[]).contains(plugin)
    };
    let mut plugins = chain.matching(name.as_ref(), via);
    plugins.retain(|plugin| {
        let mut way = via.iter().map(Some).chain([name.as_ref()]);
        !replaces_request(&chain, plugin) || way.any(|at| is_required_at(plugin, at))
    });
    plugins
}

/// Says how to simulate a client that a plugin allows, since the explanation calls none.
pub(super) fn method_note(methods: &[(SmolStr, SmolStr)]) -> Option<String> {
    let (plugin, endpoint) = methods.last()?;
    Some(format!(
        "the plugin {plugin} may admit clients of {endpoint}; assume that it does with `--via plugin --user NAME`"
    ))
}

/// Names those of the `plugins` that may read the client's token, or choose among the agents on the route.
pub(super) fn grant_notes(
    snapshot: &Snapshot,
    router: &Router,
    route: &RouteId,
    plugins: &[String],
) -> Vec<String> {
    let mut notes = Vec::new();
    for plugin in
        snapshot.config.plugins.iter().filter(|plugin| plugin.token && plugins.contains(&plugin.name))
    {
        notes.push(format!("the plugin {} may read the client's token", plugin.name));
    }
    let Some(chain) = snapshot.plugins.current() else { return notes };
    let mut keys = router.usable_agents(route);
    keys.sort_unstable();
    keys.dedup();
    if keys.len() > 1
        && let Some(plugin) = plugins.iter().find(|plugin| chain.may_set_upstream(plugin))
    {
        let mut ids = Vec::from_iter(keys.iter().take(MAX_SHOWN_IDS).copied().map(agent_id)).join(", ");
        if !router.knows_usable_agents(route) || keys.len() > MAX_SHOWN_IDS {
            ids.push_str(", …");
        }
        notes.push(format!(
            "the plugin {plugin} may choose the agent, whatever the shares; it knows them as {ids}"
        ));
    }
    notes
}

fn replaces_request(chain: &Chain, plugin: &str) -> bool {
    chain.hooks_of(plugin).is_some_and(|hooks| hooks.authenticate_replaces_request())
}
