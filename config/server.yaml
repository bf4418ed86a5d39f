proxy:
  # Where to listen. `:8000` is every address, IPv6 and IPv4; port 0 is any free port.
  bind_addr: ":8000"
  # The address other nodes and status show. Default: the bound one, or this machine's address
  # where that is every address.
  advertise_addr: ""
  # Time to the response headers, counted from the last byte of the request that moved. 0: no limit. None for
  # requests that accept `text/event-stream`; a gRPC call has its own deadline (`grpc-timeout`), or none.
  timeout: 1m
  # What single endpoints have of their own: `my-endpoint: {timeout: 10m}`, a tenant's as `acme/my-endpoint`. In the
  # file only.
  endpoints: {}
  # Networks of proxies whose `X-Forwarded-…`, `X-Real-IP` and `Forwarded` are believed: addresses, or networks
  # as `10.0.0.0/8`. From anybody else these are replaced by what this node knows. `[]`: nobody is believed.
  # Default: this machine and private networks, where balancers live.
  trusted_proxies: ["127.0.0.0/8","::1/128","10.0.0.0/8","172.16.0.0/12","192.168.0.0/16","169.254.0.0/16","fe80::/10","100.64.0.0/10","fc00::/7"]
  # Those of `trusted_proxies` pass on TCP connections, and begin each by saying who its client is, by the PROXY protocol
  # (HAProxy: `send-proxy-v2`; Amazon's Network Load Balancer: `proxy_protocol_v2.enabled`). Connections of theirs that do
  # not are closed, so name the balancers alone there.
  proxy_protocol: false
  # Only hosts under these suffixes name an endpoint (`example.com`: `my-endpoint.example.com`).
  # Empty: the first label of any host does.
  domains: []
  # How clients reach this port, for agents to show: `https://*.example.com`, where `*` stands for the endpoint (see
  # `domains`), or `https://gateway.example.com`. Empty: the first of `domains`, without a port, by `https` where this
  # port has a certificate; without any, agents do not know.
  public_url: ""
  # How long a request waits for an endpoint that has just lost its last upstream, or for any while the node has not
  # joined yet. 0: not at all.
  endpoint_grace: 1s
  limits:
    # Requests that this node's clients may have in flight, over all endpoints. WebSockets, TCP connections, event
    # streams and gRPC calls count until they are open, the last two for `proxy.timeout` at most. 0: no limit.
    in_flight: 16384
    # The same for each listener that they are for, so that a slow service does not take the places of others;
    # `proxy.endpoints.NAME.in_flight` sets it for one. 0: no limit.
    per_endpoint: 4096
    # Requests in flight on one tunnel of an agent, open WebSockets and TCP connections among them. Beyond it another
    # upstream is chosen; without one, requests get 503 at once. At most 9,000, which is also what 0 means: HTTP/2 carries
    # 10,000 streams on a connection.
    per_tunnel: 8192
    # How many more may wait for a place, at each of the first two limits. First come, first served; those beyond get 503
    # at once. 0: none waits.
    queue: 1024
    # How long they wait until they get 503.
    queue_timeout: 1s
  connections:
    # Connections at once. A full port closes the one that has been idle longest for a new one. 0: the port's
    # part of the descriptors that the system allows this process.
    max: 0
    # The part of them that one public address (IPv6: one /64) may have, from 0.01 to 1. Loopback and private
    # addresses may have all. 1: so may everyone, as is right behind a balancer with a public address.
    address_share: 0.25
  http:
    # How long a client may take to send the headers of a request, from the connection or from the end of
    # the request before, when it has begun on the next. Counts TLS, too. 0: no limit.
    read_header_timeout: 10s
    # Longest silence in a request's body. 0: no limit, so that slow uploads live.
    read_timeout: 0s
    # How long bytes of an answer may wait for a client that does not read. An event stream without events
    # has none waiting. Ten times as long for TCP connections and WebSockets. 0: no limit, and a client that
    # stops reading holds its place for ever.
    write_timeout: 1m
    # How long an idle connection is kept for its next request. Keep it above the load balancer's own idle timeout
    # (Google Cloud: 600s), or clients see sporadic 502s.
    idle_timeout: 10m20s
    # Largest header block of a request: names, values and 32 bytes each. Larger ones are answered 431,
    # as are those of more than 500 fields. From 1KiB to 128KiB; 0 or a larger value means 128KiB.
    max_header_bytes: 128KiB
    # What becomes of header names with an underscore: `drop`, `pass` or `reject` (400). CGI, WSGI and PHP
    # know `X_Tenant` and `X-Tenant` by one name, so a client could speak as this node or a plugin by them.
    underscore_headers: drop
  # `x-request-id`, which names a request in all logs: `take` (a client's where it is well formed: one, of up to 128
  # visible ASCII characters; else a new one), `make` (always a new one) or `pass` (as it came, none is made).
  request_id: take
  # Tell clients in `Server-Timing` where the time until their answer went: in this node, in queues, in tries that were
  # given up, and at the upstream. Everybody who asks can read it.
  server_timing: false
  access_log:
    # `debug`, `info`, `warn` or `error`.
    level: info
    # What a line says, by the names in docs/observability.md. Default: what most people look for.
    fields: []
    # Only requests that were answered with this status or a higher one are logged. 0: all. What a node or an agent
    # could not serve always is.
    min_status: 0
    # One line for so many requests that were answered with a status below 400; the others are logged all. Node and
    # agent choose the same requests where both have the same number here. 1: each has its line.
    sample_one_in: 1
    request_headers:
      # Only these.
      allow_list: []
      # All but these.
      block_list: []
    response_headers:
      # Only these.
      allow_list: []
      # All but these.
      block_list: []
    # Write no access log.
    disable: false
  error_pages:
    # Folder of pages, read at the start and at each reload: `CODE.html` (`no_upstream.html`), else `STATUS.html`
    # (`502.html`), else `error.html`. In them, `{{status}}`, `{{code}}`, `{{words}}` and `{{request_id}}` are replaced.
    # Default: a page of Piko's own.
    dir: null
  auth:
    # Secret of HS256, HS384 and HS512 tokens: 32 bytes or more.
    hmac_secret_key: ""
    # PEM text of the public key of RS256, RS384 and RS512 tokens: 2048 bits or more.
    rsa_public_key: ""
    # PEM text of the public key of ES256 and ES384 tokens.
    ecdsa_public_key: ""
    # What `aud` has to contain. Empty: anything.
    audience: ""
    # What `iss` has to be. Empty: anything.
    issuer: ""
    # Clock skew to tolerate when checking `exp` and `nbf`. Default: 10s for `nbf` and none for `exp`, so a fresh token
    # passes where the issuer's clock is slightly ahead.
    leeway: null
    # Let tunnels live on when the token that opened them expires.
    disable_disconnect_on_expiry: false
    # Take tokens that name no endpoints (`piko.endpoints`) for all endpoints of their tenant, as Piko does.
    # Off, they are good for none.
    allow_all_endpoints: false
    # Pass the `Authorization` that was checked here on to the service, which could then use the token itself.
    # For clients' ports. Off, it is removed; one that was not checked always passes.
    forward_authorization: false
    jwks:
      # `https://…`, `http://…` or `file:///…`. Credentials in the URL are sent as basic auth. Empty: none.
      endpoint: ""
      # How old the keys may get before they are fetched again, beside the requests. A token with an unknown
      # `kid` has them fetched sooner, once in two seconds at most. A set without a key of use is a failure. 0: one hour.
      cache_ttl: 1h
      # How long the old keys stay good beyond `cache_ttl` while fetching fails. 0: for ever.
      stale_ttl: 72h
      # How long fetching may take.
      timeout: 5s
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
  # Tenants whose endpoints clients reach by a domain, or with keys of their own:
  # `acme: {domains: [acme.example.com], auth: {…}}`. With `auth`, requests to that tenant need its tokens and no
  # others. In the file only.
  tenants: {}
  tls:
    # PEM file with the port's certificate, followed by its intermediates. Reloaded when it changes.
    cert: null
    # PEM file with the certificate's private key.
    key: null
    # PEM file with CA certificates. If set, clients must present a certificate issued by one of them. Reloaded when
    # it changes.
    client_cas: null

upstream:
  # Where to listen.
  bind_addr: ":8001"
  # The address others use, where it differs from the bound one.
  advertise_addr: ""
  auth:
    # Secret of HS256, HS384 and HS512 tokens: 32 bytes or more.
    hmac_secret_key: ""
    # PEM text of the public key of RS256, RS384 and RS512 tokens: 2048 bits or more.
    rsa_public_key: ""
    # PEM text of the public key of ES256 and ES384 tokens.
    ecdsa_public_key: ""
    # What `aud` has to contain. Empty: anything.
    audience: ""
    # What `iss` has to be. Empty: anything.
    issuer: ""
    # Clock skew to tolerate when checking `exp` and `nbf`. Default: 10s for `nbf` and none for `exp`, so a fresh token
    # passes where the issuer's clock is slightly ahead.
    leeway: null
    # Let tunnels live on when the token that opened them expires.
    disable_disconnect_on_expiry: false
    # Take tokens that name no endpoints (`piko.endpoints`) for all endpoints of their tenant, as Piko does.
    # Off, they are good for none.
    allow_all_endpoints: false
    # Pass the `Authorization` that was checked here on to the service, which could then use the token itself.
    # For clients' ports. Off, it is removed; one that was not checked always passes.
    forward_authorization: false
    jwks:
      # `https://…`, `http://…` or `file:///…`. Credentials in the URL are sent as basic auth. Empty: none.
      endpoint: ""
      # How old the keys may get before they are fetched again, beside the requests. A token with an unknown
      # `kid` has them fetched sooner, once in two seconds at most. A set without a key of use is a failure. 0: one hour.
      cache_ttl: 1h
      # How long the old keys stay good beyond `cache_ttl` while fetching fails. 0: for ever.
      stale_ttl: 72h
      # How long fetching may take.
      timeout: 5s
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
    # Connections at once. A full port closes the one that has been idle longest for a new one. 0: the port's
    # part of the descriptors that the system allows this process.
    max: 0
    # The part of them that one public address (IPv6: one /64) may have, from 0.01 to 1. Loopback and private
    # addresses may have all. 1: so may everyone, as is right behind a balancer with a public address.
    address_share: 0.25
  rebalance:
    # How far above the cluster's average a node may be: 0.2 is a fifth. 0: never rebalance.
    threshold: 0.0
    # Agents sent away each second at most, as a share of the average.
    shed_rate: 0.005
    # A node with fewer agents than this keeps them all.
    min_conns: 50
  # Owners of endpoints, each with keys of its own: `{id, auth}`. Once there is one, every agent has to name
  # its tenant (`connect.tenant_id`). The same endpoint name in two tenants is two endpoints; clients reach
  # them as `proxy.tenants` and their tokens say. In the file only.
  tenants: []

admin:
  # Where to listen.
  bind_addr: ":8002"
  # The address others use, where it differs from the bound one.
  advertise_addr: ""
  auth:
    # Secret of HS256, HS384 and HS512 tokens: 32 bytes or more.
    hmac_secret_key: ""
    # PEM text of the public key of RS256, RS384 and RS512 tokens: 2048 bits or more.
    rsa_public_key: ""
    # PEM text of the public key of ES256 and ES384 tokens.
    ecdsa_public_key: ""
    # What `aud` has to contain. Empty: anything.
    audience: ""
    # What `iss` has to be. Empty: anything.
    issuer: ""
    # Clock skew to tolerate when checking `exp` and `nbf`. Default: 10s for `nbf` and none for `exp`, so a fresh token
    # passes where the issuer's clock is slightly ahead.
    leeway: null
    # Let tunnels live on when the token that opened them expires.
    disable_disconnect_on_expiry: false
    # Take tokens that name no endpoints (`piko.endpoints`) for all endpoints of their tenant, as Piko does.
    # Off, they are good for none.
    allow_all_endpoints: false
    # Pass the `Authorization` that was checked here on to the service, which could then use the token itself.
    # For clients' ports. Off, it is removed; one that was not checked always passes.
    forward_authorization: false
    jwks:
      # `https://…`, `http://…` or `file:///…`. Credentials in the URL are sent as basic auth. Empty: none.
      endpoint: ""
      # How old the keys may get before they are fetched again, beside the requests. A token with an unknown
      # `kid` has them fetched sooner, once in two seconds at most. A set without a key of use is a failure. 0: one hour.
      cache_ttl: 1h
      # How long the old keys stay good beyond `cache_ttl` while fetching fails. 0: for ever.
      stale_ttl: 72h
      # How long fetching may take.
      timeout: 5s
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
  connections:
    # Connections at once. A full port closes the one that has been idle longest for a new one. 0: the port's
    # part of the descriptors that the system allows this process.
    max: 0
    # The part of them that one public address (IPv6: one /64) may have, from 0.01 to 1. Loopback and private
    # addresses may have all. 1: so may everyone, as is right behind a balancer with a public address.
    address_share: 0.25
  # Names of this port that requests may have as `Host`, besides addresses, names without a dot, those under
  # `localhost`, `local` and `internal`, and that of `advertise_addr`: a page in someone's browser cannot
  # make up such a name for this port. `*.example.com` is every name below; `*` is any.
  allowed_hosts: []

cluster:
  # This node's id. Default: the prefix and seven random characters, new at every start.
  node_id: ""
  # What a made-up node id starts with.
  node_id_prefix: ""
  # Addresses or names of nodes to join, `host` or `host:port`. A name may stand for many addresses;
  # it is looked up again as long as the node runs. The same on every node: one that comes back without any
  # is ready before it knows the others.
  join: []
  # How long the first join may take.
  join_timeout: 1m
  # Stop if no node could be joined in that time. Off, it serves alone, as the last one of a cluster has to, and
  # tries on.
  abort_if_join_fails: true
  # What all nodes of the cluster know, 16 bytes or more: encrypts what they say and proves who they are.
  # `openssl rand -base64 32` makes one.
  secret: null
  # A file that holds the secret.
  secret_file: null
  # Let nodes beyond this machine in without a secret: whoever reaches the gossip or the peer port can then
  # join, take traffic and send requests past `proxy.auth`. Only where the network keeps everyone else out.
  insecure: false
  # Other nodes at most, gone ones of the last hour included. More are not let in.
  max_nodes: 256
  # Endpoints taken from one other node at most: some 100 bytes each. Those above it get no traffic from here. One tenant
  # may have a quarter of them on a node.
  max_endpoints_per_node: 200000
  gossip:
    # Where to listen, TCP and UDP. Default: `:8003` with a secret, else `127.0.0.1:8003`.
    bind_addr: null
    # The address other nodes use, where it differs from the bound one.
    advertise_addr: ""
    # How often membership changes are passed on.
    interval: 100ms
    # Largest UDP packet, bytes.
    max_packet_size: 1400
  peer:
    # Where to listen. Default: `:8004` with a secret, else `127.0.0.1:8004`.
    bind_addr: null
    # The address that other nodes dial. Default: the bound address, or the host of `cluster.gossip.advertise_addr` when
    # bound to all interfaces.
    advertise_addr: ""
    tls:
      # PEM file of the port's certificate and those that lead to its root. Read again when it changes.
      cert: null
      # PEM file of its key.
      key: null
      # PEM file of roots: only clients with a certificate of one of them may connect. Read again when it changes.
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
      # Connections at once. A full port closes the one that has been idle longest for a new one. 0: the port's
      # part of the descriptors that the system allows this process.
      max: 0
      # The part of them that one public address (IPv6: one /64) may have, from 0.01 to 1. Loopback and private
      # addresses may have all. 1: so may everyone, as is right behind a balancer with a public address.
      address_share: 0.25

tunnel:
  # Largest HTTP/2 window of one stream. It begins with 256KiB and grows up to here as the measured
  # round trip needs; it caps one transfer at window / round-trip time (8MiB: 640 Mbit/s over 100 ms).
  stream_window: 8MiB
  # What all streams of one tunnel may hold in memory while their readers take nothing. The nearer
  # it comes, the smaller windows get; beyond it, the streams that hold most for longest are reset.
  connection_window: 32MiB
  # A stream that holds bytes of which its reader takes none for so long is reset. A stream that is
  # only idle lives. Readers of TCP connections and WebSockets get ten times as long. 0: no limit.
  stall_timeout: 1m
  # How often the other end is asked whether it lives.
  ping_interval: 10s
  # How long nothing may move on a tunnel that waits for that answer, before it is taken for dead.
  # The answer itself may take twelve times as long: on a slow line it waits behind all that was sent.
  ping_timeout: 5s

health:
  # How many requests in a row have to fail until an upstream is set aside: its service could not be reached,
  # broke off, or answered 502, 503 or 504. One that ran into the time limit is enough if nobody got a good
  # answer meanwhile. 0: never for that.
  consecutive_failures: 5
  # The same for the share of requests that failed within `window`, from 0.01 to 1. 0: never for that.
  failure_rate: 0.5
  # Requests within `window` below which their share says nothing.
  min_requests: 20
  # How far back `failure_rate` looks.
  window: 30s
  # How long an upstream is set aside the first time; each time that follows takes twice as long. Then one request
  # tries it.
  base_time: 1s
  # How long it is set aside at most.
  max_time: 1m
  # Count 500 and other 5xx as failures, too (501 and 505 never: clients cause those).
  eject_on_5xx: false
# WebAssembly plugins, in the order they see a request. In the file only; see docs/plugins.md.
plugins: []
# Where compiled plugins are kept, open to this user alone. Default: `piko/plugins` in the user's
# cache directory.
plugin_cache_dir: null

metrics:
  # How many endpoints have figures of their own (`piko_endpoint_…`): those that were asked for first, until they are
  # idle for an hour. The others are counted together as `(other)`. Each has some 30 time series. 0: none has.
  max_endpoints: 100

traces:
  # The collector that spans are sent to by OTLP: `http://localhost:4317`. Over HTTP, `/v1/traces` is appended.
  # Empty: `OTEL_EXPORTER_OTLP_ENDPOINT`; without that, tracing is off and `traceparent` passes unchanged.
  endpoint: ""
  # `grpc`, on port 4317 of most collectors, or `http` (protobuf, on port 4318).
  protocol: grpc
  # The part of requests that is traced, from 0 to 1, where nobody before this program has decided. A service reads
  # in `traceparent` that its request is traced; other requests pass unchanged.
  sample_ratio: 0.01
  # Who the spans are from. Empty: `OTEL_SERVICE_NAME`, else `piko-server` or `piko-agent`.
  service_name: ""
  # Headers for the collector, such as a key that it asks for. In the file only.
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
  # `text` for people, `json` or `logfmt` for machines; `auto`: text at a terminal, else JSON.
  format: auto
  # Modules to log from `debug` on, whatever `level` says.
  subsystems: []
# How long a stopping node waits for agents to leave and requests to finish.
grace_period: 1m
# How long a stopping node says "not ready" before it sends agents away, so that load balancers
# notice. Kubernetes: at least one period of the readiness probe.
shutdown_delay: 0s
