proxy:
  # Listen address. `:8000` listens on all IPv4 and IPv6 interfaces. Port 0 picks a free port.
  bind_addr: ":8000"
  # Address shown in status output. Default: the listen address, or this machine's address when listening on all
  # interfaces.
  advertise_addr: ""
  # Timeout for response headers, measured from the last request byte transferred. It does not apply to requests
  # that accept `text/event-stream`, or to gRPC calls, which use `grpc-timeout` if present. Unless this is
  # changed, a TCP connection has one minute, and a request that has waited as long counts against its upstream's health
  # until it gets a response. 0: no limit.
  timeout: 10m30s
  # Policies and overrides by endpoint name or pattern, such as `my-endpoint: {timeout: 1h}` or `"acme/*": {…}`.
  # See docs/reference/policies/README.md.
  endpoints: {}
  # OpenID Connect and GitHub providers by name, for `access.any_of` and agents' listeners. See
  # docs/guides/login.md.
  logins: {}
  # Addresses or networks (`10.0.0.0/8`) of proxies whose `X-Forwarded-…`, `X-Real-IP` and `Forwarded` headers are
  # trusted. For all other clients, the node overwrites these headers. `[]`: trust none. Default: loopback and
  # private networks, of which only loopback can report an address that passes an allow list.
  trusted_proxies: ["127.0.0.0/8","::1/128","10.0.0.0/8","172.16.0.0/12","192.168.0.0/16","169.254.0.0/16","fe80::/10","100.64.0.0/10","fc00::/7"]
  # Require a PROXY protocol header on connections from `trusted_proxies` (HAProxy: `send-proxy-v2`; AWS Network
  # Load Balancer: `proxy_protocol_v2.enabled`). Their connections are closed if it is missing, so list only the
  # load balancers there.
  proxy_protocol: false
  # Domains whose subdomains select an endpoint: with `example.com`, `my-endpoint.example.com` selects
  # `my-endpoint`. Empty: the first label of any host selects the endpoint.
  domains: []
  # Read a host such as `3000--box.example.com` as port 3000 of the endpoint `box`, whose listener has
  # `destinations`. Such a host then never selects an endpoint named `3000--box`.
  port_hosts: false
  # Public URL of this port, which agents display: `https://*.example.com`, where `*` is the endpoint (see
  # `domains`), or `https://gateway.example.com`. Default: the first of `domains` without a port (except under
  # `localhost`), using `https` if this port has a certificate.
  public_url: ""
  # How long a request waits for an upstream if its endpoint has just lost its last one. A node that starts alone also
  # gives its agents this long to reconnect. 0: do not wait.
  endpoint_grace: 1s
  # Host name under which agents may also connect through this port, such as `agents.example.com`. Needs TLS.
  agent_host: ""
  # Where `auth` requires no token, let anyone reach TCP and UDP endpoints by name, as `piko forward` does. Public
  # ports and TLS hosts are not affected.
  anonymous_forward: true
  ports:
    # IP address that the ports listen on. Default: that of `proxy.bind_addr`.
    bind_ip: ""
    # Ports that agents may request, such as `15000-15999`. Empty: none.
    range: ""
    # Maximum open connections of each TCP port. All ports together also stay within their share of the file
    # descriptor limit.
    max_connections: 10000
    # Time after which a UDP flow without datagrams in either direction ends.
    udp_idle_timeout: 1m
    # Maximum flows of each UDP port. At the limit, a new flow replaces the longest idle one.
    udp_max_flows: 1000
  limits:
    # Maximum in-flight client requests on this node, across all endpoints. WebSockets, TCP connections, event streams
    # and gRPC calls count only until they are established, the last two for at most a minute, or for
    # `proxy.timeout` if that is set. 0: no limit.
    in_flight: 16384
    # Maximum in-flight requests per endpoint (or wildcard listener), so that a slow service cannot starve others.
    # Override it with `proxy.endpoints.NAME.in_flight`. 0: no limit.
    per_endpoint: 4096
    # Maximum in-flight requests per tunnel, including open WebSockets and TCP connections. At the limit another
    # upstream is chosen; if there is none, requests receive 503 immediately. At most 9,000, because a tunnel carries
    # 10,000 HTTP/2 streams. 0 means 9,000.
    per_tunnel: 8192
    # Maximum requests queued at each of `in_flight` and `per_endpoint`, in FIFO order for each tenant. Further
    # requests receive 503 immediately. 0: no queue.
    queue: 1024
    # How long a request may queue before it receives 503.
    queue_timeout: 1s
  connections:
    # Maximum concurrent connections. At the limit, the longest-idle connection is closed to admit a new one. 0:
    # derived from the process's file descriptor limit.
    max: 0
    # Fraction of `max` that one public address (IPv6: one /64) may use, from 0.01 to 1. Loopback and private
    # addresses are exempt. Set to 1 behind a load balancer with a public address.
    address_share: 0.25
  http:
    # Timeout for receiving request headers, including the TLS handshake. Measured from the start of the connection
    # or, once a further request has begun, from the end of the previous one. 0: no limit.
    read_header_timeout: 10s
    # Idle timeout while reading a request body. 0: no limit, which allows slow uploads.
    read_timeout: 0s
    # How long pending response data may wait for a client that is not reading. An idle event stream is not affected.
    # TCP connections and WebSockets get ten times as long. 0: no limit, so a stalled client holds its connection
    # indefinitely.
    write_timeout: 5m
    # Keep-alive timeout between requests. Keep it above the load balancer's idle timeout (Google Cloud: 600s), or
    # clients will see sporadic 502s.
    idle_timeout: 10m20s
    # Maximum size of request headers, counting names, values and 32 bytes per header. Requests that exceed it or have
    # more than 500 headers receive 431. From 1KiB to 128KiB; 0 or a larger value means 128KiB.
    max_header_bytes: 128KiB
    # Handling of header names with an underscore: `drop`, `pass` or `reject` (400). CGI, WSGI and PHP treat
    # `X_Tenant` and `X-Tenant` as the same header, so a client could spoof headers set by the node or a plugin.
    underscore_headers: drop
  # Handling of `x-request-id`, which identifies a request in logs. `take`: preserve a valid ID from the client (a
  # single value of up to 128 visible ASCII characters), otherwise generate one. `make`: always generate one.
  # `pass`: forward the header unchanged and never generate one.
  request_id: take
  # Add a `Server-Timing` response header with the time spent in this node, in queues, in failed attempts and at the
  # upstream. It is visible to every client.
  server_timing: false
  access_log:
    # `debug`, `info`, `warn` or `error`.
    level: info
    # Fields to log; see docs/reference/access-log.md. Default: the most commonly used fields.
    fields: []
    # Log only responses with this status or higher. 0: all. Requests that a node or agent failed to serve are always
    # logged.
    min_status: 0
    # Log one in this many requests with a status below 400; all others are logged. Node and agent sample the same
    # requests if they use the same value. 1: log every request.
    sample_one_in: 1
    request_headers:
      # Log only these headers.
      allow_list: []
      # Log all headers except these.
      block_list: []
    response_headers:
      # Log only these headers.
      allow_list: []
      # Log all headers except these.
      block_list: []
    # Disable the access log.
    disable: false
  error_pages:
    # Directory of templates, read at startup and on reload. The first match is used: `CODE.html`
    # (`no_upstream.html`), `STATUS.html` (`502.html`), then `error.html`. Variables: `{{status}}`, `{{code}}`,
    # `{{words}}` (the message) and `{{request_id}}`. Default: a built-in page.
    dir: null
  auth:
    # Secret for HS256, HS384 and HS512 tokens: at least 32 bytes.
    hmac_secret_key: ""
    # PEM-encoded public key for RS256, RS384 and RS512 tokens: at least 2048 bits.
    rsa_public_key: ""
    # PEM-encoded public key for ES256 and ES384 tokens.
    ecdsa_public_key: ""
    # Accept an HMAC secret of any length and RSA keys from 1024 bits, also in a JWKS, and log a warning. Tokens for
    # such keys can be forged, so use this only until the tokens in the field are replaced.
    allow_weak_keys: false
    # Value that `aud` must contain. Empty: not checked.
    audience: ""
    # Value that `iss` must equal. Empty: not checked.
    issuer: ""
    # Clock skew to tolerate when checking `exp` and `nbf`. Default: 10s for `nbf` and none for `exp`, so a fresh
    # token is accepted if the issuer's clock is slightly ahead.
    leeway: null
    # Keep tunnels open after the token that opened them expires.
    disable_disconnect_on_expiry: false
    # Let a token without `piko.endpoints` access every endpoint of its tenant, as Piko does. If disabled, such a
    # token can access none.
    allow_all_endpoints: false
    # Forward the verified `Authorization` header to the service, which could then reuse the token. Applies to client
    # ports. If disabled, it is removed. A header that was not verified here is always forwarded.
    forward_authorization: false
    jwks:
      # `https://…`, `http://…` or `file:///…`. Credentials in the URL are sent as basic auth. Empty: disabled.
      endpoint: ""
      # Interval between background refreshes. A token with an unknown `kid` triggers an early refresh, at most once
      # every two seconds. A set without a usable key counts as a failed fetch. 0: one hour.
      cache_ttl: 1h
      # How long cached keys stay valid beyond `cache_ttl` while fetches fail. 0: forever.
      stale_ttl: 72h
      # Timeout for one fetch. 0: the default.
      timeout: 5s
      # Follow the endpoint's redirects.
      follow_redirects: true
      # File with a bearer token for the endpoint, such as a Kubernetes service account token. Read for every fetch.
      token_file: null
      tls:
        # PEM file of certificates to trust instead of the system's: CAs, or the server's own certificate.
        root_cas: null
        # PEM file with a client certificate, for servers that require one.
        cert: null
        # PEM file with the client certificate's private key.
        key: null
        # The name that the server's certificate must match. If empty, the host being connected to.
        server_name: ""
        # Accept any server certificate. For testing only: anyone on the network path can read and modify the traffic.
        insecure_skip_verify: false
  # Per-tenant domains and client keys: `acme: {domains: [acme.example.com], auth: {…}}`. A tenant with `auth`
  # accepts only its own tokens.
  tenants: {}
  tls:
    # PEM file with the port's certificate, followed by its intermediates. Reloaded when it changes.
    cert: null
    # PEM file with the certificate's private key.
    key: null
    # PEM file with CA certificates. If set, clients must present a certificate issued by one of them. Reloaded when
    # it changes.
    client_cas: null
  # More certificates, selected by the name that the client requests (SNI): `[{cert: a.pem, key: a.key}]`. Other
  # clients get `tls.cert`, or else the first of these.
  certificates: []
  acme:
    # Contact address of the account. Setting it enables ACME and accepts the certificate authority's terms of
    # service. Requires `data_dir`.
    email: ""
    # Directory URL of the certificate authority. Default: Let's Encrypt.
    directory: "https://acme-v02.api.letsencrypt.org/directory"
    tls:
      # PEM file of certificates to trust instead of the system's: CAs, or the server's own certificate.
      root_cas: null
      # PEM file with a client certificate, for servers that require one.
      cert: null
      # PEM file with the client certificate's private key.
      key: null
      # The name that the server's certificate must match. If empty, the host being connected to.
      server_name: ""
      # Accept any server certificate. For testing only: anyone on the network path can read and modify the traffic.
      insecure_skip_verify: false
    # Challenge types, in order of preference: `tls-alpn-01`, `http-01` or `dns-01`. After a failure, the next one is
    # tried. Default: `tls-alpn-01`, then `http-01` with `redirect_bind_addr`, then `dns-01` with `dns_command`.
    challenges: []
    # Program and arguments that manage the TXT records of `dns-01`, which wildcards need. It runs without a shell,
    # with `present` or `cleanup`, the record's name and its value appended. It must exit within five minutes, once
    # the record is visible.
    dns_command: []
    # Names to obtain certificates for, in addition to `agent_host`, the hosts of endpoints and the subdomains of
    # `domains`.
    names: []
    # The latest time to renew a certificate, before its expiry. 0: when the certificate authority suggests, or else
    # with a third of its lifetime left.
    renew_before: 0s
    external_account:
      # Key identifier.
      key_id: ""
      # HMAC key in base64, as the certificate authority shows it.
      hmac_key: ""
      # File that contains `hmac_key`.
      hmac_key_file: null
    # Certificate profile to request, such as `tlsserver` or `shortlived`. It applies from each certificate's next
    # renewal. Default: the certificate authority's.
    profile: ""
    # Orders per three hours, shared by the nodes of the cluster. 0: unlimited.
    max_orders: 300
  # Listen address of a plain HTTP port, such as `:80`, that redirects to HTTPS and serves `http-01` challenges.
  # Redirects use the port of `public_url`, or else of `bind_addr`. Default: none.
  redirect_bind_addr: null

upstream:
  # Listen address.
  bind_addr: ":8001"
  # Advertised address, if it differs from the listen address.
  advertise_addr: ""
  auth:
    # Secret for HS256, HS384 and HS512 tokens: at least 32 bytes.
    hmac_secret_key: ""
    # PEM-encoded public key for RS256, RS384 and RS512 tokens: at least 2048 bits.
    rsa_public_key: ""
    # PEM-encoded public key for ES256 and ES384 tokens.
    ecdsa_public_key: ""
    # Accept an HMAC secret of any length and RSA keys from 1024 bits, also in a JWKS, and log a warning. Tokens for
    # such keys can be forged, so use this only until the tokens in the field are replaced.
    allow_weak_keys: false
    # Value that `aud` must contain. Empty: not checked.
    audience: ""
    # Value that `iss` must equal. Empty: not checked.
    issuer: ""
    # Clock skew to tolerate when checking `exp` and `nbf`. Default: 10s for `nbf` and none for `exp`, so a fresh
    # token is accepted if the issuer's clock is slightly ahead.
    leeway: null
    # Keep tunnels open after the token that opened them expires.
    disable_disconnect_on_expiry: false
    # Let a token without `piko.endpoints` access every endpoint of its tenant, as Piko does. If disabled, such a
    # token can access none.
    allow_all_endpoints: false
    # Forward the verified `Authorization` header to the service, which could then reuse the token. Applies to client
    # ports. If disabled, it is removed. A header that was not verified here is always forwarded.
    forward_authorization: false
    jwks:
      # `https://…`, `http://…` or `file:///…`. Credentials in the URL are sent as basic auth. Empty: disabled.
      endpoint: ""
      # Interval between background refreshes. A token with an unknown `kid` triggers an early refresh, at most once
      # every two seconds. A set without a usable key counts as a failed fetch. 0: one hour.
      cache_ttl: 1h
      # How long cached keys stay valid beyond `cache_ttl` while fetches fail. 0: forever.
      stale_ttl: 72h
      # Timeout for one fetch. 0: the default.
      timeout: 5s
      # Follow the endpoint's redirects.
      follow_redirects: true
      # File with a bearer token for the endpoint, such as a Kubernetes service account token. Read for every fetch.
      token_file: null
      tls:
        # PEM file of certificates to trust instead of the system's: CAs, or the server's own certificate.
        root_cas: null
        # PEM file with a client certificate, for servers that require one.
        cert: null
        # PEM file with the client certificate's private key.
        key: null
        # The name that the server's certificate must match. If empty, the host being connected to.
        server_name: ""
        # Accept any server certificate. For testing only: anyone on the network path can read and modify the traffic.
        insecure_skip_verify: false
  tls:
    # PEM file with the port's certificate, followed by its intermediates. Reloaded when it changes.
    cert: null
    # PEM file with the certificate's private key.
    key: null
    # PEM file with CA certificates. If set, clients must present a certificate issued by one of them. Reloaded when
    # it changes.
    client_cas: null
  # Expect a PROXY protocol header (v1 or v2) on connections from `proxy.trusted_proxies`, as `proxy.proxy_protocol`
  # does. Needed when the load balancer sends it on every port.
  proxy_protocol: false
  connections:
    # Maximum concurrent connections. At the limit, the longest-idle connection is closed to admit a new one. 0:
    # derived from the process's file descriptor limit.
    max: 0
    # Fraction of `max` that one public address (IPv6: one /64) may use, from 0.01 to 1. Loopback and private
    # addresses are exempt. Set to 1 behind a load balancer with a public address.
    address_share: 0.25
  rebalance:
    # Rebalance when this node exceeds the cluster average by this fraction (0.2 is 20%). 0: disabled.
    threshold: 0.0
    # Maximum agents moved per second, as a fraction of the cluster average.
    shed_rate: 0.005
    # Do not rebalance while this node has fewer upstreams (listeners of agents) than this.
    min_conns: 50
  # Tenants, each with its own keys and endpoint namespace: `{id, auth}`. If any are configured, every agent must
  # set `connect.tenant_id`. Clients select a tenant through `proxy.tenants` or their token.
  tenants: []

admin:
  # Listen address.
  bind_addr: ":8002"
  # Advertised address, if it differs from the listen address.
  advertise_addr: ""
  auth:
    # Secret for HS256, HS384 and HS512 tokens: at least 32 bytes.
    hmac_secret_key: ""
    # PEM-encoded public key for RS256, RS384 and RS512 tokens: at least 2048 bits.
    rsa_public_key: ""
    # PEM-encoded public key for ES256 and ES384 tokens.
    ecdsa_public_key: ""
    # Accept an HMAC secret of any length and RSA keys from 1024 bits, also in a JWKS, and log a warning. Tokens for
    # such keys can be forged, so use this only until the tokens in the field are replaced.
    allow_weak_keys: false
    # Value that `aud` must contain. Empty: not checked.
    audience: ""
    # Value that `iss` must equal. Empty: not checked.
    issuer: ""
    # Clock skew to tolerate when checking `exp` and `nbf`. Default: 10s for `nbf` and none for `exp`, so a fresh
    # token is accepted if the issuer's clock is slightly ahead.
    leeway: null
    # Keep tunnels open after the token that opened them expires.
    disable_disconnect_on_expiry: false
    # Let a token without `piko.endpoints` access every endpoint of its tenant, as Piko does. If disabled, such a
    # token can access none.
    allow_all_endpoints: false
    # Forward the verified `Authorization` header to the service, which could then reuse the token. Applies to client
    # ports. If disabled, it is removed. A header that was not verified here is always forwarded.
    forward_authorization: false
    jwks:
      # `https://…`, `http://…` or `file:///…`. Credentials in the URL are sent as basic auth. Empty: disabled.
      endpoint: ""
      # Interval between background refreshes. A token with an unknown `kid` triggers an early refresh, at most once
      # every two seconds. A set without a usable key counts as a failed fetch. 0: one hour.
      cache_ttl: 1h
      # How long cached keys stay valid beyond `cache_ttl` while fetches fail. 0: forever.
      stale_ttl: 72h
      # Timeout for one fetch. 0: the default.
      timeout: 5s
      # Follow the endpoint's redirects.
      follow_redirects: true
      # File with a bearer token for the endpoint, such as a Kubernetes service account token. Read for every fetch.
      token_file: null
      tls:
        # PEM file of certificates to trust instead of the system's: CAs, or the server's own certificate.
        root_cas: null
        # PEM file with a client certificate, for servers that require one.
        cert: null
        # PEM file with the client certificate's private key.
        key: null
        # The name that the server's certificate must match. If empty, the host being connected to.
        server_name: ""
        # Accept any server certificate. For testing only: anyone on the network path can read and modify the traffic.
        insecure_skip_verify: false
  # Serve `/health` and `/ready` without a token, even if `auth` has a key.
  open_probes: false
  tls:
    # PEM file with the port's certificate, followed by its intermediates. Reloaded when it changes.
    cert: null
    # PEM file with the certificate's private key.
    key: null
    # PEM file with CA certificates. If set, clients must present a certificate issued by one of them. Reloaded when
    # it changes.
    client_cas: null
  connections:
    # Maximum concurrent connections. At the limit, the longest-idle connection is closed to admit a new one. 0:
    # derived from the process's file descriptor limit.
    max: 0
    # Fraction of `max` that one public address (IPv6: one /64) may use, from 0.01 to 1. Loopback and private
    # addresses are exempt. Set to 1 behind a load balancer with a public address.
    address_share: 0.25
  # Additional `Host` values to accept; others are rejected to prevent DNS rebinding. Always accepted: IP addresses,
  # names without a dot, names under `localhost`, `local` and `internal`, and the host of `advertise_addr`.
  # `*.example.com` matches all subdomains, and `*` matches any host.
  allowed_hosts: []

cluster:
  # This node's ID. Default: `node_id_prefix` plus seven random characters, regenerated at every start.
  node_id: ""
  # Prefix of the generated node ID.
  node_id_prefix: ""
  # Nodes to join, as `host` or `host:port`. A name may resolve to several addresses and is re-resolved
  # periodically. Use the same list on every node: a node that restarts with an empty list reports ready before it
  # has discovered the others.
  join: []
  # A load balancer for the gossip port (TCP) of all nodes, ready or not, as `host` or `host:port`. The initial join
  # uses it in addition to `join`, so that outdated DNS responses do not delay it. It must pick a node for each
  # connection: a node that reaches only itself serves alone.
  join_balancer: ""
  # Timeout for the initial join.
  join_timeout: 1m
  # Exit if no node is joined within `join_timeout`. If false, the node serves alone and keeps retrying, which the
  # last remaining node of a cluster needs.
  abort_if_join_fails: true
  # Secret shared by all nodes, at least 16 bytes. It encrypts and authenticates traffic between nodes. Generate one
  # with `openssl rand -base64 32`.
  secret: null
  # File that contains the secret.
  secret_file: null
  # A second secret that this node accepts and decrypts with, but does not send with. It lets the secret rotate node by
  # node: accept the new one, swap the two, then drop the old one.
  accepted_secret: null
  # File that contains `accepted_secret`.
  accepted_secret_file: null
  # The secret before its last change. It only decrypts the certificates in `data_dir`, and can be removed once the
  # node has started with it.
  previous_secret: null
  # File that contains `previous_secret`.
  previous_secret_file: null
  # Accept nodes on other machines without a secret. Anyone who can reach the gossip or peer port can then join,
  # receive traffic and bypass `proxy.auth`. Use only on an isolated network.
  insecure: false
  # Maximum number of other nodes, including those that left within the last hour. Further nodes are rejected.
  max_nodes: 256
  # Maximum number of endpoints accepted from each other node. Each uses about 250 bytes of memory. This node does
  # not route to endpoints beyond the limit. One tenant may use a quarter of the limit on a node.
  max_endpoints_per_node: 200000
  gossip:
    # Listen address, TCP and UDP. Default: `:8003` with a secret, otherwise `127.0.0.1:8003`.
    bind_addr: null
    # Address advertised to other nodes, if it differs from the listen address.
    advertise_addr: ""
    # Interval at which membership changes are gossiped.
    interval: 100ms
    # Maximum UDP packet size in bytes.
    max_packet_size: 1400
  peer:
    # Listen address. Default: `:8004` with a secret, otherwise `127.0.0.1:8004`.
    bind_addr: null
    # The address that other nodes dial. Default: the bound address, or the host of `cluster.gossip.advertise_addr` when
    # bound to all interfaces.
    advertise_addr: ""
    tls:
      # PEM file with the certificate chain. Reloaded when it changes.
      cert: null
      # PEM file with the private key.
      key: null
      # PEM file with CA certificates. If set, clients must present a certificate issued by one of them. Reloaded when
      # it changes.
      client_cas: null
      client:
        # PEM file of certificates to trust instead of the system's: CAs, or the server's own certificate.
        root_cas: null
        # PEM file with a client certificate, for servers that require one.
        cert: null
        # PEM file with the client certificate's private key.
        key: null
        # The name that the server's certificate must match. If empty, the host being connected to.
        server_name: ""
        # Accept any server certificate. For testing only: anyone on the network path can read and modify the traffic.
        insecure_skip_verify: false
    connections:
      # Maximum concurrent connections. At the limit, the longest-idle connection is closed to admit a new one. 0:
      # derived from the process's file descriptor limit.
      max: 0
      # Fraction of `max` that one public address (IPv6: one /64) may use, from 0.01 to 1. Loopback and private
      # addresses are exempt. Set to 1 behind a load balancer with a public address.
      address_share: 0.25

tunnel:
  # Maximum HTTP/2 window of one stream. The window starts at 256KiB and grows with the measured
  # round-trip time. It caps one transfer at window / round-trip time (8MiB: 640 Mbit/s over 100 ms).
  stream_window: 8MiB
  # Memory budget for the unread data of all streams on one tunnel. Windows shrink as it fills up.
  # Above it, the streams that have buffered the most data for the longest time are reset.
  connection_window: 32MiB
  # A stream is reset if its buffered data is not read for this long. Idle streams are not affected.
  # TCP connections and WebSockets get ten times as long. 0: no limit.
  stall_timeout: 5m
  # Interval between keepalive PINGs. A node adopts an agent's longer one, up to 10m, unless its own is
  # below the default.
  ping_interval: 10s
  # A tunnel is suspended if a PING is outstanding and no data moves for this long: it gets no new
  # requests, and its agent dials a replacement.
  ping_timeout: 5s
  # A suspended tunnel keeps its open streams until it has been silent for this long. 0: close it at once.
  session_timeout: 2m
  # Continue a tunnel's open streams on a new connection if its own breaks. Both ends must enable it. Each keeps
  # up to `connection_window` of sent data until it is acknowledged.
  resume: true
  # TCP congestion control for what this end sends, on Linux: `auto` (BBR if the kernel allows it),
  # `system`, or the name of an algorithm.
  congestion_control: auto

health:
  # Consecutive failures that eject an upstream. A request fails if the service is unreachable, truncates its
  # response, or responds with 502, 503 or 504. A single timeout is enough if no request succeeded in the meantime.
  # 0: disabled.
  consecutive_failures: 5
  # Fraction of failed requests within `window` that ejects an upstream, from 0.01 to 1. 0: disabled.
  failure_rate: 0.5
  # Minimum number of requests within `window` for `failure_rate` to apply.
  min_requests: 20
  # Time window over which `failure_rate` is measured.
  window: 30s
  # Duration of the first ejection. It doubles with each further ejection. When it ends, one request probes the
  # upstream.
  base_time: 1s
  # Maximum duration of an ejection.
  max_time: 1m
  # Also count 500 and other 5xx responses as failures, except 501 and 505, which clients cause.
  eject_on_5xx: false
# WebAssembly plugins, in the order they process a request. See docs/guides/write-a-plugin.md.
plugins: []
# Cache directory for compiled plugins. It must be accessible only to this user. Default: `piko/plugins` in the
# user's cache directory.
plugin_cache_dir: null
# Directory for state that outlives the node, such as revoked tokens. Each node needs its own. Default: none, so
# the state is lost when all nodes restart. See docs/operate/data-directory.md.
data_dir: null

store:
  # A Redis or Valkey server: `redis://[USER:PASSWORD@]HOST[:PORT][/DB]`, or `rediss://` for TLS. Empty: each node
  # keeps this state in its own memory.
  url: ""
  # URLs of Sentinels, in the form of `url`. If there are any, the host of `url` is the name of the primary that they
  # monitor.
  sentinels: []
  tls:
    # PEM file of certificates to trust instead of the system's: CAs, or the server's own certificate.
    root_cas: null
    # PEM file with a client certificate, for servers that require one.
    cert: null
    # PEM file with the client certificate's private key.
    key: null
    # The name that the server's certificate must match. If empty, the host being connected to.
    server_name: ""
    # Accept any server certificate. For testing only: anyone on the network path can read and modify the traffic.
    insecure_skip_verify: false
  # Timeout for one operation, including connecting.
  timeout: 1s
  # Action while the store is unavailable: `deny` (requests that need it get 503) or `allow` (each node uses its own
  # memory meanwhile).
  on_error: deny
  # Prefix of all keys, so that clusters can share a server.
  prefix: piko

dynamic:
  # The `http` or `https` URL of a YAML or JSON document to poll. Credentials in it are sent as basic auth.
  url: ""
  # Keep the document in `store`, and accept changes from the admin API and `piko apply`.
  store: false
  # File with a bearer token for `url`. Read for every request.
  token_file: null
  # Interval between polls. With `store`, a write reaches the other nodes at once.
  interval: 5s
  tls:
    # PEM file of certificates to trust instead of the system's: CAs, or the server's own certificate.
    root_cas: null
    # PEM file with a client certificate, for servers that require one.
    cert: null
    # PEM file with the client certificate's private key.
    key: null
    # The name that the server's certificate must match. If empty, the host being connected to.
    server_name: ""
    # Accept any server certificate. For testing only: anyone on the network path can read and modify the traffic.
    insecure_skip_verify: false
  # Endpoints or patterns that are not served without a dynamic entry, or an entry in the file that names them.
  required: []
  # URL prefixes that dynamic entries may use in `forward_auth.url` and `jwks.endpoint`. Default: none.
  allowed_urls: []
  # Endpoints or patterns that dynamic entries may use in `forward_auth.endpoint`, or route to although they
  # belong to another tenant or the file makes them `internal`. Default: none.
  allowed_endpoints: []

events:
  # Receivers of signed events: `{url, secret_file}`. Use the same list on every node.
  webhooks: []

metrics:
  # Maximum number of endpoints with their own metrics (`piko_endpoint_…`), about 30 time series each. Slots go to
  # the first endpoints requested and are freed after an hour of inactivity. The rest are aggregated as `(other)`.
  # 0: no per-endpoint metrics.
  max_endpoints: 100

traces:
  # OTLP collector, such as `http://localhost:4317`. Over HTTP, `/v1/traces` is appended. Empty:
  # `OTEL_EXPORTER_OTLP_ENDPOINT`; if that is unset, tracing is off and `traceparent` is forwarded unchanged.
  endpoint: ""
  # `grpc`, on port 4317 of most collectors, or `http` (protobuf, on port 4318).
  protocol: grpc
  # Fraction of requests to trace, from 0 to 1, if the caller made no sampling decision. The service sees a sampled
  # request in `traceparent`; other requests are forwarded unchanged.
  sample_ratio: 0.01
  # Service name of the spans. Empty: `OTEL_SERVICE_NAME`, or else `piko-server` or `piko-agent`.
  service_name: ""
  # Headers to send to the collector, such as an API key. Can only be set in the file.
  headers: {}
  tls:
    # PEM file of certificates to trust instead of the system's: CAs, or the server's own certificate.
    root_cas: null
    # PEM file with a client certificate, for servers that require one.
    cert: null
    # PEM file with the client certificate's private key.
    key: null
    # The name that the server's certificate must match. If empty, the host being connected to.
    server_name: ""
    # Accept any server certificate. For testing only: anyone on the network path can read and modify the traffic.
    insecure_skip_verify: false

log:
  # `debug`, `info`, `warn` or `error`.
  level: info
  # `text`, `json`, `logfmt`, or `auto`: text on a terminal, otherwise JSON.
  format: auto
  # Modules to log at `debug` level, regardless of `level`.
  subsystems: []
# How long shutdown waits for agents to disconnect and requests to finish.
grace_period: 1m
# How long a node reports "not ready" on shutdown before it drains agents, so that load balancers notice. On
# Kubernetes, use at least one readiness probe period.
shutdown_delay: 0s
