//! The agents that a request prefers or avoids: a plugin's `set-upstream`, those that a retry has left, and those
//! that have claimed its host or port.
//!
//! Agents are identified by their [keys](super::target::agent_key). A relaying node gets the preference as further
//! values of [`AFFINITY`], since nodes of earlier releases remove that header and would pass a new one on to the
//! service.

use std::sync::Arc;

use http::{HeaderMap, HeaderValue};
use piko_wire::headers::AFFINITY;
use smol_str::{SmolStr, format_smolstr};

use crate::names::{ClaimedName, RemoteClaims, Resource};

const PREFER: &str = "prefer";
const REQUIRE: &str = "require";
const AVOID: &str = "avoid";
const CLAIM: &str = "claim";
/// The maximum number of agents to avoid. Five attempts of a plugin, at six upstreams each, stay below it.
const MAX_AVOIDED: usize = 32;
/// No agent has this key.
const NO_AGENT: u32 = 0;

/// A request's constraints on the choice among its endpoint's agents.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AgentPreference {
    pub(crate) chosen: Option<ChosenAgent>,
    /// The keys of the agents to avoid. Such an agent gets the request only if no other healthy agent can, or if the
    /// request's affinity key selects it.
    pub(crate) avoided: Vec<u32>,
    /// The host or port that the request has arrived by. Listeners that have claimed only others do not get the
    /// request.
    pub(crate) claim: Option<ClaimedName>,
}

/// The agent that a plugin has chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChosenAgent {
    pub(crate) key: u32,
    /// No other agent may serve the request.
    pub(crate) is_strict: bool,
}

/// Returns the ID by which plugins know the agent with this key.
pub(crate) fn agent_id(key: u32) -> SmolStr {
    format_smolstr!("{key:08x}")
}

impl ChosenAgent {
    /// Chooses the agent with this ID, which may come from a client. A string that is not an [`agent_id`] selects no
    /// agent.
    pub(crate) fn new(id: &str, is_strict: bool) -> ChosenAgent {
        ChosenAgent { key: parse_id(id).unwrap_or(NO_AGENT), is_strict }
    }
}

impl AgentPreference {
    /// Appends the preference to a relayed request, after its affinity key.
    pub(crate) fn write(&self, headers: &mut HeaderMap) {
        let chosen = self.chosen.map(|chosen| (if chosen.is_strict { REQUIRE } else { PREFER }, chosen.key));
        let avoided = self.avoided.iter().map(|key| (AVOID, *key));
        for (verb, key) in chosen.into_iter().chain(avoided) {
            let value = HeaderValue::try_from(format!("{verb} {}", agent_id(key)));
            headers.append(AFFINITY, value.expect("letters, digits and a space are valid in a header"));
        }
        if let Some(claim) = &self.claim {
            let value = HeaderValue::try_from(format!("{CLAIM} {}", claim.resource.encode()));
            headers.append(AFFINITY, value.expect("a claimed host is ASCII"));
        }
    }

    /// Reads the values of [`AFFINITY`]. Returns `None` if they have no preference.
    pub(crate) fn read(values: &[HeaderValue], remote: &Arc<RemoteClaims>) -> Option<Box<AgentPreference>> {
        let mut preference = AgentPreference::default();
        for (verb, id) in values.iter().filter_map(|value| value.to_str().ok()?.split_once(' ')) {
            match verb {
                PREFER | REQUIRE => preference.chosen = Some(ChosenAgent::new(id, verb == REQUIRE)),
                AVOID if preference.avoided.len() < MAX_AVOIDED => preference.avoided.extend(parse_id(id)),
                CLAIM => {
                    preference.claim =
                        Resource::decode(id).map(|claim| ClaimedName::new(claim, remote.clone()))
                }
                _ => {}
            }
        }
        preference.into_option()
    }

    /// Boxes the preference, or returns `None` if the request prefers nothing, as most do.
    pub(crate) fn into_option(self) -> Option<Box<AgentPreference>> {
        (self != AgentPreference::default()).then(|| Box::new(self))
    }

    /// Returns the key of the only agent that may serve the request, if there is one.
    pub(crate) fn required(&self) -> Option<u32> {
        self.chosen.filter(|chosen| chosen.is_strict).map(|chosen| chosen.key)
    }
}

/// Parses an [`agent_id`], and rejects any other spelling of the same key.
fn parse_id(id: &str) -> Option<u32> {
    u32::from_str_radix(id, 16).ok().filter(|key| agent_id(*key) == id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::affinity::Key;

    #[test]
    fn a_preference_crosses_a_link_beside_the_affinity_key() {
        for is_strict in [false, true] {
            let chosen = Some(ChosenAgent { key: 0xab, is_strict });
            let remote = Arc::<RemoteClaims>::default();
            let claim = Some(ClaimedName::new(Resource::Host("*.example.org".into()), remote.clone()));
            let preference = AgentPreference { chosen, avoided: vec![1, u32::MAX], claim };
            let mut headers = HeaderMap::from_iter([(AFFINITY, Key::of(b"alice").write())]);
            preference.write(&mut headers);
            let values = Vec::from_iter(headers.get_all(AFFINITY).iter().cloned());
            assert_eq!(AgentPreference::read(&values, &remote).as_deref(), Some(&preference));
            assert_eq!(AgentPreference::read(&values[..1], &remote), None);
            let keys = Vec::from_iter(values.iter().filter_map(Key::read));
            assert_eq!(keys, [Key::of(b"alice")], "an earlier release must not take a preference for a key");
        }
    }

    #[test]
    fn an_id_has_one_spelling() {
        assert_eq!(ChosenAgent::new("000000ab", true).key, 0xab);
        for id in ["ab", "000000AB", "+00000ab", "0000000ab", "other"] {
            assert_eq!(ChosenAgent::new(id, true).key, NO_AGENT, "{id}");
        }
    }
}
