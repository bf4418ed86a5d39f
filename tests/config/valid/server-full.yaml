# Every key of Piko's own server configuration, and ours.
proxy:
  anonymous_forward: false
  port_hosts: true
  bind_addr: 10.15.104.25:8000
  advertise_addr: 1.2.3.4:8000
  timeout: 20s
  endpoints:
    reports: {timeout: 10m, in_flight: 50, affinity: {cookie: at}, protocol: http}
  logins:
    staff: {issuer: "https://id.example.com", discovery_url: "https://id.example.com/metadata?appid=piko", client_id: piko}
  trusted_proxies: [203.0.113.0/24, "2001:db8::7"]
  proxy_protocol: true
  domains: [tunnel.example.com]
  public_url: https://*.tunnel.example.com
  agent_host: agents.example.com
  redirect_bind_addr: 10.15.104.25:80
  certificates: [{cert: /piko/shop.pem, key: /piko/shop.key}]
  acme:
    email: ops@example.com
    directory: https://ca.internal/directory
    challenges: [http-01, dns-01]
    dns_command: [/piko/dns-hook]
    names: [example.com]
    renew_before: 100h
    external_account: {key_id: kid-1, hmac_key_file: /piko/eab-key}
    profile: shortlived
    max_orders: 100
  ports: {bind_ip: 10.15.104.26, range: 15000-15999, max_connections: 100, udp_idle_timeout: 30s, udp_max_flows: 50}
  endpoint_grace: 2s
  limits: {in_flight: 2000, per_endpoint: 500, per_tunnel: 1000, queue: 100, queue_timeout: 250ms}
  connections: {max: 1000, address_share: 0.5}
  error_pages: {dir: /etc/piko/pages}
  request_id: make
  server_timing: true
  access_log:
    level: warn
    fields: [method, path, status, first_byte_ms]
    min_status: 400
    sample_one_in: 10
    request_headers:
      allow_list: [accept]
    response_headers:
      block_list: [server]
    disable: true
  http:
    read_timeout: 5s
    read_header_timeout: 6s
    write_timeout: 7s
    idle_timeout: 1m
    max_header_bytes: 65536
    underscore_headers: reject
  auth:
    leeway: 7s
    hmac_secret_key: a-secret-key-of-at-least-32-bytes
    audience: my-audience
    issuer: my-issuer
    disable_disconnect_on_expiry: true
    allow_all_endpoints: true
    allow_weak_keys: true
    forward_authorization: true
  tenants:
    tenant-1:
      domains: [tenant-1.example.com]
    tenant-2:
      auth:
        hmac_secret_key: a-secret-key-of-at-least-32-bytes-3
  tls:
    cert: /piko/cert.pem
    key: /piko/key.pem
    client_cas: /piko/client-cas.pem
    client:
      cert: /piko/client-cert.pem
      key: /piko/client-key.pem
      root_cas: /piko/root.pem
      server_name: piko.internal
upstream:
  proxy_protocol: true
  bind_addr: 10.15.104.25:8001
  advertise_addr: 1.2.3.4:8001
  auth:
    jwks:
      endpoint: file:///piko/jwks.json
      cache_ttl: 10m
      stale_ttl: 24h
      follow_redirects: false
      timeout: 10s
    audience: my-audience
    issuer: my-issuer
  tls:
    cert: /piko/cert.pem
    key: /piko/key.pem
  connections: {max: 500, address_share: 0.5}
  rebalance:
    threshold: 0.2
    shed_rate: 0.01
    min_conns: 25
  tenants:
    - id: tenant-1
      auth:
        hmac_secret_key: a-secret-key-of-at-least-32-bytes-1
    - id: tenant-2
      auth:
        hmac_secret_key: a-secret-key-of-at-least-32-bytes-2
        audience: two
admin:
  bind_addr: 10.15.104.25:8002
  advertise_addr: 1.2.3.4:8002
  auth:
    hmac_secret_key: a-secret-key-of-at-least-32-bytes
  tls:
    cert: /piko/cert.pem
    key: /piko/key.pem
  connections: {max: 50, address_share: 0.5}
  open_probes: true
  allowed_hosts: [admin.example.com, "*.piko.example.com"]
cluster:
  node_id_prefix: my-node-
  join: [10.26.104.14, 10.26.104.75:8003]
  join_timeout: 2m
  abort_if_join_fails: false
  join_balancer: piko-join
  secret_file: /piko/cluster-secret
  accepted_secret_file: /piko/accepted-secret
  previous_secret_file: /piko/previous-secret
  max_nodes: 12
  max_endpoints_per_node: 5000
  gossip:
    bind_addr: 10.15.104.25:8003
    advertise_addr: 1.2.3.4:8003
    interval: 200ms
    max_packet_size: 1300
  peer:
    bind_addr: 10.15.104.25:8004
    advertise_addr: 1.2.3.4:8004
    connections: {max: 100, address_share: 0.5}
tunnel:
  stream_window: 2MiB
  connection_window: 48MiB
  stall_timeout: 30s
  session_timeout: 5m
  resume: false
  congestion_control: system
  ping_interval: 5s
  ping_timeout: 3s
plugin_cache_dir: /var/cache/piko
data_dir: /var/lib/piko
store: {url: "rediss://primary", sentinels: ["redis://sentinel.internal:26379"], tls: {root_cas: ca.pem, cert: store.pem, key: store.key, server_name: store.internal}, timeout: 500ms, on_error: allow, prefix: gateway}
dynamic: {url: "https://control.internal/piko", store: false, token_file: control.token, interval: 10s, tls: {root_cas: ca.pem}, required: ["*/*"], allowed_urls: ["https://auth.internal/"], allowed_endpoints: [auth]}
events:
  webhooks: [{url: "https://hooks.internal/piko", secret: a secret of sufficient length}]
metrics: {max_endpoints: 20}
traces:
  endpoint: https://collector.internal:4318
  protocol: http
  sample_ratio: 0.25
  service_name: gateway
  headers: {authorization: Bearer secret}
  tls: {root_cas: /piko/collector.pem}
log:
  level: debug
  format: logfmt
  subsystems: [piko_gateway, piko_tunnel]
grace_period: 2m
shutdown_delay: 5s
health:
  consecutive_failures: 3
  failure_rate: 0.25
  min_requests: 50
  window: 1m
  base_time: 5s
  max_time: 5m
  eject_on_5xx: true
