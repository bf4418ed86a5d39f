//! Errors between a node and an upstream.

use super::entry::{Entry, Owner};

pub(super) const ENTRIES: &[Entry] = &[
    Entry {
        code: "no_upstream",
        statuses: &[502],
        owner: Owner::Service,
        meaning: "The endpoint had upstreams but has none now. `gone_s`, in the JSON body and the access log, is the \
            number of seconds since the last one disconnected.",
        hint: "Read the agent's log from that time on. In `piko status cluster nodes`, check that all nodes are \
            `active` and whether one has the endpoint. Check that port 8004 is open between the nodes.",
    },
    Entry {
        code: "endpoint_unknown",
        statuses: &[502],
        owner: Owner::ClientOrService,
        meaning: "No agent has registered the endpoint since this node started. A node remembers up to 65,536 former \
            endpoints.",
        hint: "Compare the name with `piko status endpoints`; a name in a header is case-sensitive. Check \
            that the host is under one of `proxy.domains`, and that the agent has connected as the same \
            tenant.",
    },
    Entry {
        code: "node_unreachable",
        statuses: &[502],
        owner: Owner::Cluster,
        meaning: "Another node has upstreams for the endpoint, but cannot be reached directly or through a third \
            node. On the admin port, with `--forward`: the link to the target node failed.",
        hint: "Check `links` in `piko status cluster nodes`, and `piko_cluster_links`. Check that port 8004 is \
            open between the nodes.",
    },
    Entry {
        code: "upstream_unreachable",
        statuses: &[502],
        owner: Owner::Cluster,
        meaning: "The tunnel to the agent, or the link to its node, failed before a response arrived.",
        hint: "Look for `disconnected` in the agent's log, and check `piko status cluster nodes`. After a \
            restart, the error clears by itself.",
    },
    Entry {
        code: "upstream_timeout",
        statuses: &[504],
        owner: Owner::Cluster,
        meaning: "The node timed out waiting for response headers, and the agent reported no error.",
        hint: "Check that `proxy.timeout` (10 min 30 s by default) is longer than the agent's `timeout`. Otherwise the \
            tunnel may be stalled: check the agent's log.",
    },
    Entry {
        code: "upstream_broke_off",
        statuses: &[502],
        owner: Owner::Service,
        meaning: "The response was truncated because the service or its tunnel failed. If the response had already \
            started, it keeps its status.",
        hint: "Check the agent's log, which shows `service_broke_off` if the service was the cause.",
    },
    Entry {
        code: "upstream_bad_response",
        statuses: &[502],
        owner: Owner::Cluster,
        meaning: "An agent sent a malformed response, which a Piko agent never does.",
        hint: "Check the versions of the node and the agent, and report a bug with both logs.",
    },
    Entry {
        code: "upstream_unasked_upgrade",
        statuses: &[502],
        owner: Owner::Cluster,
        meaning: "An agent switched protocols without an upgrade request, which a Piko agent never does.",
        hint: "Check the versions of the node and the agent, and report a bug with both logs.",
    },
];
