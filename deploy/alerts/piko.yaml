# Prometheus alerts for nodes and agents. Runbooks: docs/operate/alerts.md.
# They expect nodes under job="piko" (docs/demo/config/prometheus.yaml, the chart's ServiceMonitor). Tested by tools/alerts.
# `severity: page` means that clients are affected now. `ticket` can wait for working hours.
groups:
  - name: piko-nodes
    rules:
      - alert: PikoNodeDown
        expr: up{job="piko"} == 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "Node {{ $labels.instance }} is not responding on its admin port"
          runbook: docs/operate/alerts.md#pikonodedown

      - alert: PikoNodeUnreachable
        expr: max by (job) (piko_cluster_nodes{status="unreachable"}) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} nodes are unreachable and did not shut down gracefully"
          runbook: docs/operate/alerts.md#pikonodeunreachable

      - alert: PikoNodesDisagree
        expr: max by (job) (piko_cluster_nodes{status="active"}) != min by (job) (piko_cluster_nodes{status="active"})
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Nodes disagree on the number of active nodes: the cluster may be partitioned"
          runbook: docs/operate/alerts.md#pikonodesdisagree

      - alert: PikoGossipRefused
        expr: sum by (instance, reason) (rate(piko_gossip_dropped_total{reason=~"unproved|stranger"}[10m])) > 0.01
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} receives gossip from a sender without the cluster secret ({{ $labels.reason }})"
          runbook: docs/operate/alerts.md#pikogossiprefused

      - alert: PikoPortFull
        expr: sum by (instance, port) (increase(piko_port_cut_total{reason=~"full|accept_failed"}[5m])) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} is out of connection slots or file descriptors on its {{ $labels.port }} port"
          runbook: docs/operate/alerts.md#pikoportfull

      - alert: PikoVersionsMixed
        expr: count by (job) (count by (job, version) (piko_build_info{job="piko"})) > 1
        for: 2h
        labels: {severity: ticket}
        annotations:
          summary: "Nodes have run {{ $value }} versions for two hours: an upgrade is incomplete"
          runbook: docs/operate/alerts.md#pikoversionsmixed

      # Digests are comparable only within a version.
      - alert: PikoPoliciesDiffer
        expr: >-
          count by (job, version) (count_values by (job, version) ("digest",
            piko_config_digest * on (job, instance) group_left (version) piko_build_info{job="piko"})) > 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "Nodes have had {{ $value }} different sets of policies for 10 minutes"
          runbook: docs/operate/alerts.md#pikopoliciesdiffer

      - alert: PikoDynamicConfigFails
        expr: piko_config_source_up == 0 or piko_config_errors > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} cannot read its dynamic source, or has entries that are not in effect"
          runbook: docs/operate/alerts.md#pikodynamicconfigfails

      # The first metric has the earliest of all the proxy port's certificates. 0 means that one could not be read.
      # Short-lived certificates are exempt for most of their lifetime. Nodes up to 0.5.0 report that only for the proxy port.
      - alert: PikoCertificateExpires
        expr: >-
          (label_replace(piko_certificate_expiry_timestamp_seconds, "port", "proxy", "", "")
            or piko_tls_certificate_expiry_timestamp_seconds > 0) - time() < 14 * 86400
          unless label_replace(piko_certificates_expiring == 0, "port", "proxy", "", "")
          unless ignoring (level) piko_tls_certificate_expiring{level="warning"} == 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "The certificate of {{ $labels.instance }}'s {{ $labels.port }} port expires in {{ $value | humanizeDuration }}"
          runbook: docs/operate/alerts.md#pikocertificateexpires

      # An expired certificate fails the TLS handshake, so no request metric shows it.
      - alert: PikoCertificateEnds
        expr: >-
          (label_replace(piko_certificate_expiry_timestamp_seconds, "port", "proxy", "", "")
            or piko_tls_certificate_expiry_timestamp_seconds > 0) - time() < 86400
          unless label_replace(piko_certificates_expiring == 0, "port", "proxy", "", "")
          unless ignoring (level) piko_tls_certificate_expiring{level="critical"} == 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "The certificate of {{ $labels.instance }}'s {{ $labels.port }} port expires within a day or has expired"
          runbook: docs/operate/alerts.md#pikocertificateends

      - alert: PikoClusterSplit
        expr: >-
          piko_cluster_nodes{status="active"} < on (job) group_left count by (job) (piko_cluster_nodes{status="active"})
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has fewer nodes in its cluster than are running"
          runbook: docs/operate/alerts.md#pikoclustersplit

      - alert: PikoNodeNotReady
        expr: piko_node_phase{phase="starting"} == 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has not become ready"
          runbook: docs/operate/alerts.md#pikonodenotready

      - alert: PikoNodeDrained
        expr: piko_node_phase{phase="drained"} == 1
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has been drained for an hour"
          runbook: docs/operate/alerts.md#pikonodedrained

      - alert: PikoAddressLost
        expr: piko_node_address_lost == 1
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} advertises an address that its machine no longer has"
          runbook: docs/operate/alerts.md#pikoaddresslost

      - alert: PikoClockSkew
        expr: abs(piko_node_time_seconds - timestamp(piko_node_time_seconds)) > 30
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from that of Prometheus by more than 30 s"
          runbook: docs/operate/alerts.md#pikoclockskew

      - alert: PikoReloadFailed
        expr: piko_config_reload_failed == 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} refused its last reload"
          runbook: docs/operate/alerts.md#pikoreloadfailed

      - alert: PikoRevocationsUnsaved
        expr: piko_node_revocations_unsaved == 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} cannot save its revocations"
          runbook: docs/operate/alerts.md#pikorevocationsunsaved

      - alert: PikoKeysDiffer
        expr: count by (job) (count_values by (job) ("digest", piko_config_jwks_digest)) > 1
        for: 90m
        labels: {severity: ticket}
        annotations:
          summary: "Nodes verify tokens with different keys"
          runbook: docs/operate/alerts.md#pikokeysdiffer

      - alert: PikoClientCaExpires
        expr: piko_tls_client_ca_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "A client CA of {{ $labels.instance }}'s {{ $labels.port }} port expires within 14 days or has expired"
          runbook: docs/operate/alerts.md#pikoclientcaexpires

      - alert: PikoLinkDown
        expr: piko_cluster_links == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has no link to node {{ $labels.node_id }}: requests detour through other nodes"
          runbook: docs/operate/alerts.md#pikolinkdown

      - alert: PikoDescriptorsLow
        expr: process_open_fds{job="piko"} > 0.9 * process_max_fds{job="piko"}
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} uses more than 90% of its file descriptors"
          runbook: docs/operate/alerts.md#pikodescriptorslow

      - alert: PikoLogLinesLost
        expr: increase(piko_log_lines_lost_total[10m]) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} is dropping log lines because stderr is too slow"
          runbook: docs/operate/alerts.md#pikologlineslost

  - name: piko-requests
    rules:
      - alert: PikoNoUpstream
        expr: |
          sum by (job) (rate(piko_proxy_errors_total{code=~"no_upstream|endpoint_unknown"}[5m]))
            > 0.05 * sum by (job) (rate(piko_proxy_requests_total[5m]))
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "More than 5% of requests are for endpoints without an agent"
          runbook: docs/operate/alerts.md#pikonoupstream

      # The objective is 99.9% non-5xx responses over 30 days. A burn rate of 14.4 for an hour uses 2% of the error budget.
      - alert: PikoErrorsBurnFast
        expr: |
          (sum by (job) (rate(piko_proxy_requests_total{status=~"5.."}[5m]))
            > 14.4 * 0.001 * sum by (job) (rate(piko_proxy_requests_total[5m])))
          and
          (sum by (job) (rate(piko_proxy_requests_total{status=~"5.."}[1h]))
            > 14.4 * 0.001 * sum by (job) (rate(piko_proxy_requests_total[1h])))
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "The 5xx rate would use the monthly error budget in two days"
          runbook: docs/operate/alerts.md#pikoerrorsburnfast

      - alert: PikoErrorsBurnSlow
        expr: |
          (sum by (job) (rate(piko_proxy_requests_total{status=~"5.."}[30m]))
            > 6 * 0.001 * sum by (job) (rate(piko_proxy_requests_total[30m])))
          and
          (sum by (job) (rate(piko_proxy_requests_total{status=~"5.."}[6h]))
            > 6 * 0.001 * sum by (job) (rate(piko_proxy_requests_total[6h])))
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "The 5xx rate would use the monthly error budget in five days"
          runbook: docs/operate/alerts.md#pikoerrorsburnslow

      - alert: PikoEndpointFailing
        expr: |
          sum by (job, endpoint) (rate(piko_endpoint_requests_total{class="5xx"}[5m]))
            > 0.5 * sum by (job, endpoint) (rate(piko_endpoint_requests_total[5m])) > 0.1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "More than half of the requests to {{ $labels.endpoint }} end with a 5xx"
          runbook: docs/operate/alerts.md#pikoendpointfailing

      - alert: PikoPluginFailing
        expr: sum by (instance, plugin) (increase(piko_plugin_failures_total{cause!~"error|backend|busy|loading"}[5m])) > 10
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "Plugin {{ $labels.plugin }} keeps failing on {{ $labels.instance }}"
          runbook: docs/operate/alerts.md#pikopluginfailing

  - name: piko-agents
    rules:
      - alert: PikoAgentsGone
        expr: sum by (job) (piko_upstream_tunnels) < 0.5 * sum by (job) (piko_upstream_tunnels offset 15m)
        for: 3m
        labels: {severity: page}
        annotations:
          summary: "Fewer than half as many tunnels are open as 15 minutes ago"
          runbook: docs/operate/alerts.md#pikoagentsgone

      - alert: PikoAgentDisconnected
        expr: piko_agent_connected == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Agent {{ $labels.instance }} has no tunnel"
          runbook: docs/operate/alerts.md#pikoagentdisconnected

      - alert: PikoDiscoveryDown
        expr: piko_agent_discovery_up == 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "Agent {{ $labels.instance }} cannot read {{ $labels.source }}"
          runbook: docs/operate/alerts.md#pikodiscoverydown
