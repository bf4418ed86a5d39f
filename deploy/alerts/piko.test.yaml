# For `promtool test rules`: each alert fires on its condition and stays silent on similar but harmless ones.
rule_files: [piko.yaml]
evaluation_interval: 1m

tests:
  - name: a healthy cluster is silent
    interval: 1m
    input_series:
      - {series: 'up{job="piko",instance="a"}', values: '1x120'}
      - {series: 'piko_cluster_nodes{job="piko",instance="a",status="active"}', values: '3x120'}
      - {series: 'piko_cluster_nodes{job="piko",instance="b",status="active"}', values: '3x120'}
      - {series: 'piko_cluster_nodes{job="piko",instance="a",status="unreachable"}', values: '0x120'}
      - {series: 'piko_upstream_tunnels{job="piko",instance="a"}', values: '10x120'}
      - {series: 'piko_build_info{job="piko",instance="a",version="0.1.0"}', values: '1x120'}
      - {series: 'piko_proxy_requests_total{job="piko",instance="a",status="200",method="GET"}', values: '0+6000x120'}
      - {series: 'piko_proxy_requests_total{job="piko",instance="a",status="502",method="GET"}', values: '0+3x120'}
      - {series: 'piko_proxy_errors_total{job="piko",instance="a",code="no_upstream"}', values: '0+3x120'}
      - {series: 'piko_port_cut_total{job="piko",instance="a",port="proxy",reason="idle"}', values: '0+50x120'}
      - {series: 'piko_port_cut_total{job="piko",instance="a",port="proxy",reason="full"}', values: '0x120'}
      - {series: 'piko_plugin_failures_total{job="piko",instance="a",plugin="keys",cause="deadline"}', values: '0+1x120'}
      - {series: 'piko_gossip_dropped_total{job="piko",instance="a",reason="replayed"}', values: '0+5x120'}
      - {series: 'piko_agent_connected{job="agents",instance="x"}', values: '1x120'}
      - {series: 'piko_agent_discovery_up{job="agents",instance="x",source="docker"}', values: '1x120'}
      - {series: 'piko_tls_certificate_expiry_timestamp_seconds{job="piko",instance="a",port="proxy"}', values: '5000000x120'}
      - {series: 'piko_tls_certificate_expiry_timestamp_seconds{job="piko",instance="a",port="peer"}', values: '0x120'}
      # A six-day certificate.
      - {series: 'piko_certificate_expiry_timestamp_seconds{job="piko",instance="a"}', values: '500000x120'}
      - {series: 'piko_certificates_expiring{job="piko",instance="a"}', values: '0x120'}
      - {series: 'piko_cluster_links{job="piko",instance="a",node_id="b"}', values: '1x50 0x3 1x67'}
      - {series: 'process_open_fds{job="piko",instance="a"}', values: '800x120'}
      - {series: 'process_max_fds{job="piko",instance="a"}', values: '1000x120'}
      - {series: 'process_open_fds{job="another",instance="x"}', values: '1000x120'}
      - {series: 'process_max_fds{job="another",instance="x"}', values: '1000x120'}
      - {series: 'piko_log_lines_lost_total{job="piko",instance="a"}', values: '7x120'}
      - {series: 'piko_endpoint_requests_total{job="piko",instance="a",endpoint="one",class="2xx"}', values: '0+600x120'}
      - {series: 'piko_endpoint_requests_total{job="piko",instance="a",endpoint="one",class="5xx"}', values: '0+60x120'}
      - {series: 'piko_endpoint_requests_total{job="piko",instance="a",endpoint="rare",class="5xx"}', values: '0+1x120'}
    alert_rule_test:
      - &silent {eval_time: 100m, alertname: PikoNodeDown, exp_alerts: []}
      - {<<: *silent, alertname: PikoNodeUnreachable}
      - {<<: *silent, alertname: PikoNodesDisagree}
      - {<<: *silent, alertname: PikoClusterSplit}
      - {<<: *silent, alertname: PikoGossipRefused}
      - {<<: *silent, alertname: PikoPortFull}
      - {<<: *silent, alertname: PikoVersionsMixed}
      - {<<: *silent, alertname: PikoCertificateExpires}
      - {<<: *silent, alertname: PikoCertificateEnds}
      - {<<: *silent, alertname: PikoLinkDown}
      - {<<: *silent, alertname: PikoDescriptorsLow}
      - {<<: *silent, alertname: PikoLogLinesLost}
      - {<<: *silent, alertname: PikoEndpointFailing}
      - {<<: *silent, alertname: PikoNoUpstream}
      - {<<: *silent, alertname: PikoErrorsBurnFast}
      - {<<: *silent, alertname: PikoErrorsBurnSlow}
      - {<<: *silent, alertname: PikoPluginFailing}
      - {<<: *silent, alertname: PikoAgentsGone}
      - {<<: *silent, alertname: PikoAgentDisconnected}
      - {<<: *silent, alertname: PikoDiscoveryDown}

  - name: nodes that are gone, or apart
    interval: 1m
    input_series:
      - {series: 'up{job="piko",instance="a"}', values: '1x5 0x20'}
      - {series: 'piko_cluster_nodes{job="piko",instance="b",status="active"}', values: '3x5 2x20'}
      - {series: 'piko_cluster_nodes{job="piko",instance="c",status="active"}', values: '3x25'}
      - {series: 'piko_cluster_nodes{job="piko",instance="b",status="unreachable"}', values: '0x5 1x20'}
      - {series: 'piko_build_info{job="piko",instance="b",version="0.1.0"}', values: '1x200'}
      - {series: 'piko_build_info{job="piko",instance="c",version="0.2.0"}', values: '1x200'}
    alert_rule_test:
      - {eval_time: 6m, alertname: PikoNodeDown, exp_alerts: []}
      - eval_time: 10m
        alertname: PikoNodeDown
        exp_alerts:
          - exp_labels: {severity: page, job: piko, instance: a}
            exp_annotations: &down
              summary: Node a is not responding on its admin port
              runbook: docs/operate/alerts.md#pikonodedown
      - eval_time: 15m
        alertname: PikoNodeUnreachable
        exp_alerts:
          - exp_labels: {severity: page, job: piko}
            exp_annotations:
              summary: 1 nodes are unreachable and did not shut down gracefully
              runbook: docs/operate/alerts.md#pikonodeunreachable
      - eval_time: 15m
        alertname: PikoNodesDisagree
        exp_alerts:
          - exp_labels: {severity: page, job: piko}
            exp_annotations:
              summary: "Nodes disagree on the number of active nodes: the cluster may be partitioned"
              runbook: docs/operate/alerts.md#pikonodesdisagree
      - {eval_time: 60m, alertname: PikoVersionsMixed, exp_alerts: []}
      - eval_time: 150m
        alertname: PikoVersionsMixed
        exp_alerts:
          - exp_labels: {severity: ticket, job: piko}
            exp_annotations:
              summary: "Nodes have run 2 versions for two hours: an upgrade is incomplete"
              runbook: docs/operate/alerts.md#pikoversionsmixed

  - name: agents of two versions, which are their owners', and nodes of one
    interval: 1m
    input_series:
      - {series: 'piko_build_info{job="piko",instance="a",version="0.2.0"}', values: '1x200'}
      - {series: 'piko_build_info{job="agents",instance="x",version="0.1.0"}', values: '1x200'}
      - {series: 'piko_build_info{job="agents",instance="y",version="0.2.0"}', values: '1x200'}
    alert_rule_test:
      - {eval_time: 150m, alertname: PikoVersionsMixed, exp_alerts: []}

  - name: ports, plugins, gossip, certificates
    interval: 1m
    input_series:
      - {series: 'piko_port_cut_total{job="piko",instance="a",port="proxy",reason="full"}', values: '0x5 0+9x20'}
      - {series: 'piko_plugin_failures_total{job="piko",instance="a",plugin="keys",cause="trap"}', values: '0x5 0+9x20'}
      - {series: 'piko_gossip_dropped_total{job="piko",instance="a",reason="unproved"}', values: '0+9x40'}
      - {series: 'piko_tls_certificate_expiry_timestamp_seconds{job="piko",instance="a",port="proxy"}', values: '5000000x200'}
      - {series: 'piko_certificate_expiry_timestamp_seconds{job="piko",instance="a"}', values: '900000x200'}
      - {series: 'piko_tls_certificate_expiry_timestamp_seconds{job="piko",instance="b",port="upstream"}', values: '600x200'}
      - {series: 'piko_cluster_links{job="piko",instance="a",node_id="b"}', values: '1x5 0x20'}
      - {series: 'process_open_fds{job="piko",instance="a"}', values: '950x20'}
      - {series: 'process_max_fds{job="piko",instance="a"}', values: '1000x20'}
      - {series: 'piko_log_lines_lost_total{job="piko",instance="a"}', values: '0x5 0+9x20'}
    alert_rule_test:
      - eval_time: 12m
        alertname: PikoPortFull
        exp_alerts:
          - exp_labels: {severity: page, instance: a, port: proxy}
            exp_annotations:
              summary: a is out of connection slots or file descriptors on its proxy port
              runbook: docs/operate/alerts.md#pikoportfull
      - eval_time: 12m
        alertname: PikoPluginFailing
        exp_alerts:
          - exp_labels: {severity: page, instance: a, plugin: keys}
            exp_annotations:
              summary: Plugin keys keeps failing on a
              runbook: docs/operate/alerts.md#pikopluginfailing
      - eval_time: 30m
        alertname: PikoGossipRefused
        exp_alerts:
          - exp_labels: {severity: ticket, instance: a, reason: unproved}
            exp_annotations:
              summary: a receives gossip from a sender without the cluster secret (unproved)
              runbook: docs/operate/alerts.md#pikogossiprefused
      - eval_time: 90m
        alertname: PikoCertificateExpires
        exp_alerts:
          - exp_labels: {severity: ticket, job: piko, instance: a, port: proxy}
            exp_annotations:
              summary: The certificate of a's proxy port expires in 10d 8h 30m 0s
              runbook: docs/operate/alerts.md#pikocertificateexpires
          - exp_labels: {severity: ticket, job: piko, instance: b, port: upstream}
            exp_annotations:
              summary: The certificate of b's upstream port expires in -1h 20m 0s
              runbook: docs/operate/alerts.md#pikocertificateexpires
      - eval_time: 90m
        alertname: PikoCertificateEnds
        exp_alerts:
          - exp_labels: {severity: page, job: piko, instance: b, port: upstream}
            exp_annotations:
              summary: The certificate of b's upstream port expires within a day or has expired
              runbook: docs/operate/alerts.md#pikocertificateends
      - eval_time: 15m
        alertname: PikoLinkDown
        exp_alerts:
          - exp_labels: {severity: ticket, job: piko, instance: a, node_id: b}
            exp_annotations:
              summary: "a has no link to node b: requests detour through other nodes"
              runbook: docs/operate/alerts.md#pikolinkdown
      - eval_time: 12m
        alertname: PikoDescriptorsLow
        exp_alerts:
          - exp_labels: {severity: page, job: piko, instance: a}
            exp_annotations:
              summary: a uses more than 90% of its file descriptors
              runbook: docs/operate/alerts.md#pikodescriptorslow
      - eval_time: 15m
        alertname: PikoLogLinesLost
        exp_alerts:
          - exp_labels: {severity: ticket, job: piko, instance: a}
            exp_annotations:
              summary: "a is dropping log lines because stderr is too slow"
              runbook: docs/operate/alerts.md#pikologlineslost

  - name: faults that last, beside brief ones
    interval: 1m
    input_series:
      - {series: 'piko_cluster_nodes{job="piko",instance="a",status="active"}', values: '1x120'}
      - {series: 'piko_cluster_nodes{job="piko",instance="b",status="active"}', values: '1x120'}
      - {series: 'piko_node_phase{job="piko",instance="a",phase="starting"}', values: '1x120'}
      - {series: 'piko_node_phase{job="piko",instance="b",phase="starting"}', values: '0x98 1x1 0x20'}
      - {series: 'piko_node_phase{job="piko",instance="a",phase="drained"}', values: '1x120'}
      - {series: 'piko_node_phase{job="piko",instance="b",phase="drained"}', values: '0x98 1x1 0x20'}
      - {series: 'piko_node_address_lost{job="piko",instance="a"}', values: '1x120'}
      - {series: 'piko_node_address_lost{job="piko",instance="b"}', values: '0x98 1x1 0x20'}
      - {series: 'piko_node_time_seconds{job="piko",instance="a"}', values: '-1200+60x120'}
      - {series: 'piko_node_time_seconds{job="piko",instance="b"}', values: '2+60x120'}
      - {series: 'piko_config_reload_failed{job="piko",instance="a"}', values: '1x120'}
      - {series: 'piko_config_reload_failed{job="piko",instance="b"}', values: '0x98 1x1 0x20'}
      - {series: 'piko_node_revocations_unsaved{job="piko",instance="a"}', values: '1x120'}
      - {series: 'piko_node_revocations_unsaved{job="piko",instance="b"}', values: '0x98 1x1 0x20'}
      - {series: 'piko_config_jwks_digest{job="piko",instance="a"}', values: '1x120'}
      - {series: 'piko_config_jwks_digest{job="piko",instance="b"}', values: '2x120'}
      - {series: 'piko_tls_client_ca_expiry_timestamp_seconds{job="piko",instance="a",port="upstream"}', values: '80000x120'}
      - {series: 'piko_tls_client_ca_expiry_timestamp_seconds{job="piko",instance="b",port="upstream"}', values: '5000000x120'}
    alert_rule_test:
      - eval_time: 100m
        alertname: PikoClusterSplit
        exp_alerts:
          - exp_labels: {severity: page, job: piko, instance: a, status: active}
            exp_annotations:
              summary: a has fewer nodes in its cluster than are running
              runbook: docs/operate/alerts.md#pikoclustersplit
          - exp_labels: {severity: page, job: piko, instance: b, status: active}
            exp_annotations:
              summary: b has fewer nodes in its cluster than are running
              runbook: docs/operate/alerts.md#pikoclustersplit
      - eval_time: 100m
        alertname: PikoNodeNotReady
        exp_alerts:
          - exp_labels: {severity: ticket, job: piko, instance: a, phase: starting}
            exp_annotations:
              summary: a has not become ready
              runbook: docs/operate/alerts.md#pikonodenotready
      - eval_time: 100m
        alertname: PikoNodeDrained
        exp_alerts:
          - exp_labels: {severity: ticket, job: piko, instance: a, phase: drained}
            exp_annotations:
              summary: a has been drained for an hour
              runbook: docs/operate/alerts.md#pikonodedrained
      - eval_time: 100m
        alertname: PikoAddressLost
        exp_alerts:
          - exp_labels: {severity: page, job: piko, instance: a}
            exp_annotations:
              summary: a advertises an address that its machine no longer has
              runbook: docs/operate/alerts.md#pikoaddresslost
      - eval_time: 100m
        alertname: PikoClockSkew
        exp_alerts:
          - exp_labels: {severity: ticket, job: piko, instance: a}
            exp_annotations:
              summary: The clock of a differs from that of Prometheus by more than 30 s
              runbook: docs/operate/alerts.md#pikoclockskew
      - eval_time: 100m
        alertname: PikoReloadFailed
        exp_alerts:
          - exp_labels: {severity: ticket, job: piko, instance: a}
            exp_annotations:
              summary: a refused its last reload
              runbook: docs/operate/alerts.md#pikoreloadfailed
      - eval_time: 100m
        alertname: PikoRevocationsUnsaved
        exp_alerts:
          - exp_labels: {severity: ticket, job: piko, instance: a}
            exp_annotations:
              summary: a cannot save its revocations
              runbook: docs/operate/alerts.md#pikorevocationsunsaved
      - eval_time: 100m
        alertname: PikoKeysDiffer
        exp_alerts:
          - exp_labels: {severity: ticket, job: piko}
            exp_annotations:
              summary: Nodes verify tokens with different keys
              runbook: docs/operate/alerts.md#pikokeysdiffer
      - eval_time: 100m
        alertname: PikoClientCaExpires
        exp_alerts:
          - exp_labels: {severity: ticket, job: piko, instance: a, port: upstream}
            exp_annotations:
              summary: A client CA of a's upstream port expires within 14 days or has expired
              runbook: docs/operate/alerts.md#pikoclientcaexpires

  - name: certificates for a day, of which one is not renewed
    interval: 1m
    input_series:
      - {series: 'piko_certificate_expiry_timestamp_seconds{job="piko",instance="a"}', values: '86400x120'}
      - {series: 'piko_certificates_expiring{job="piko",instance="a"}', values: '0x120'}
      - {series: 'piko_tls_certificate_expiry_timestamp_seconds{job="piko",instance="a",port="upstream"}', values: '86400x1400'}
      - {series: 'piko_tls_certificate_expiring{job="piko",instance="a",port="upstream",level="warning"}', values: '0x1080 1x320'}
      - {series: 'piko_tls_certificate_expiring{job="piko",instance="a",port="upstream",level="critical"}', values: '0x1260 1x140'}
    alert_rule_test:
      - {eval_time: 100m, alertname: PikoCertificateExpires, exp_alerts: []}
      - {eval_time: 100m, alertname: PikoCertificateEnds, exp_alerts: []}
      - eval_time: 22h
        alertname: PikoCertificateEnds
        exp_alerts:
          - exp_labels: {severity: page, job: piko, instance: a, port: upstream}
            exp_annotations:
              summary: The certificate of a's upstream port expires within a day or has expired
              runbook: docs/operate/alerts.md#pikocertificateends

  - name: requests that fail
    interval: 1m
    input_series:
      - {series: 'piko_proxy_requests_total{job="piko",instance="a",status="200",method="GET"}', values: '0+900x400'}
      - {series: 'piko_proxy_requests_total{job="piko",instance="a",status="502",method="GET"}', values: '0+100x400'}
      - {series: 'piko_proxy_errors_total{job="piko",instance="a",code="no_upstream"}', values: '0+40x400'}
      - {series: 'piko_proxy_errors_total{job="piko",instance="a",code="endpoint_unknown"}', values: '0+60x400'}
      - {series: 'piko_endpoint_requests_total{job="piko",instance="a",endpoint="one",class="2xx"}', values: '0+40x400'}
      - {series: 'piko_endpoint_requests_total{job="piko",instance="a",endpoint="one",class="5xx"}', values: '0+60x400'}
    alert_rule_test:
      - eval_time: 20m
        alertname: PikoEndpointFailing
        exp_alerts:
          - exp_labels: {severity: ticket, job: piko, endpoint: one}
            exp_annotations:
              summary: More than half of the requests to one end with a 5xx
              runbook: docs/operate/alerts.md#pikoendpointfailing
      - eval_time: 20m
        alertname: PikoNoUpstream
        exp_alerts:
          - exp_labels: {severity: page, job: piko}
            exp_annotations:
              summary: More than 5% of requests are for endpoints without an agent
              runbook: docs/operate/alerts.md#pikonoupstream
      - eval_time: 70m
        alertname: PikoErrorsBurnFast
        exp_alerts:
          - exp_labels: {severity: page, job: piko}
            exp_annotations:
              summary: The 5xx rate would use the monthly error budget in two days
              runbook: docs/operate/alerts.md#pikoerrorsburnfast
      - eval_time: 395m
        alertname: PikoErrorsBurnSlow
        exp_alerts:
          - exp_labels: {severity: ticket, job: piko}
            exp_annotations:
              summary: The 5xx rate would use the monthly error budget in five days
              runbook: docs/operate/alerts.md#pikoerrorsburnslow

  - name: agents that are gone
    interval: 1m
    input_series:
      - {series: 'piko_upstream_tunnels{job="piko",instance="a"}', values: '10x20 2x20'}
      - {series: 'piko_agent_connected{job="agents",instance="x"}', values: '1x5 0x20'}
      - {series: 'piko_agent_discovery_up{job="agents",instance="x",source="docker"}', values: '1x5 0x20'}
    alert_rule_test:
      - eval_time: 26m
        alertname: PikoAgentsGone
        exp_alerts:
          - exp_labels: {severity: page, job: piko}
            exp_annotations:
              summary: Fewer than half as many tunnels are open as 15 minutes ago
              runbook: docs/operate/alerts.md#pikoagentsgone
      - eval_time: 15m
        alertname: PikoAgentDisconnected
        exp_alerts:
          - exp_labels: {severity: ticket, job: agents, instance: x}
            exp_annotations:
              summary: Agent x has no tunnel
              runbook: docs/operate/alerts.md#pikoagentdisconnected
      - eval_time: 15m
        alertname: PikoDiscoveryDown
        exp_alerts:
          - exp_labels: {severity: page, job: agents, instance: x, source: docker}
            exp_annotations:
              summary: Agent x cannot read docker
              runbook: docs/operate/alerts.md#pikodiscoverydown

  - name: policies that drift
    interval: 1m
    input_series:
      - {series: 'piko_build_info{job="piko",instance="a",version="1"}', values: '1x40'}
      - {series: 'piko_build_info{job="piko",instance="b",version="1"}', values: '1x40'}
      - {series: 'piko_config_digest{job="piko",instance="a"}', values: '281474976710655x40'}
      - {series: 'piko_config_digest{job="piko",instance="b"}', values: '281474976710655x15 281474976710654x25'}
      - {series: 'piko_config_source_up{job="piko",instance="b"}', values: '1x15 0x25'}
    alert_rule_test:
      - {eval_time: 20m, alertname: PikoPoliciesDiffer, exp_alerts: []}
      - eval_time: 30m
        alertname: PikoPoliciesDiffer
        exp_alerts:
          - exp_labels: {severity: ticket, job: piko, version: "1"}
            exp_annotations:
              summary: Nodes have had 2 different sets of policies for 10 minutes
              runbook: docs/operate/alerts.md#pikopoliciesdiffer
      - eval_time: 30m
        alertname: PikoDynamicConfigFails
        exp_alerts:
          - exp_labels: {severity: ticket, job: piko, instance: b}
            exp_annotations:
              summary: b cannot read its dynamic source, or has entries that are not in effect
              runbook: docs/operate/alerts.md#pikodynamicconfigfails
