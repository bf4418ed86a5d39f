proxy:
  # Where to listen. `:8000` is every IPv4 address, `[::]:8000` every one; port 0 is any free port.
  bind_addr: ":8000"
  # The address other nodes and status show. Default: the bound one, or this machine's address
  # where that is every address.
  advertise_addr: ""
  # Time to the response headers, counted from the last byte of the request that moved. 0: no limit.
  timeout: 30s
  # Only hosts directly under these suffixes name an endpoint (`example.com`: `my-endpoint.example.com`).
  # Empty: the first label of any host does.
  domains: []
  # How long a request waits for an endpoint that has just lost its last upstream. 0: not at all.
  endpoint_grace: 1s
  http:
    # How long a client may take to send the headers of a request, from the connection or from the end of
    # the request before, when it has begun on the next. Counts TLS, too. 0: no limit.
    read_header_timeout: 10s
    # Longest silence in a request's body. 0: no limit, so that slow uploads live.
    read_timeout: 0s
    # Longest silence in a response's body, whether the service is silent or the client does not read.
    # 0: no limit, so that event streams live.
    write_timeout: 0s
    # How long an idle connection is kept for its next request.
    idle_timeout: 5m
    # Largest header block of a request: names, values and 32 bytes each. Larger ones are answered 431.
    max_header_bytes: 128KiB
  access_log:
    # `debug`, `info`, `warn` or `error`.
    level: info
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
  auth:
    # Secret of HS256, HS384 and HS512 tokens.
    hmac_secret_key: ""
    # PEM text of the public key of RS256, RS384 and RS512 tokens.
    rsa_public_key: ""
    # PEM text of the public key of ES256 and ES384 tokens.
    ecdsa_public_key: ""
    # What `aud` has to contain. Empty: anything.
    audience: ""
    # What `iss` has to be. Empty: anything.
    issuer: ""
    # Let tunnels live on when the token that opened them expires.
    disable_disconnect_on_expiry: false
    jwks:
      # `https://…`, `http://…` or `file:///…`. Empty: none.
      endpoint: ""
      # How old the keys may get before they are fetched again. A token with an unknown `kid` fetches them
      # sooner, once in five minutes at most. While fetching fails, the old keys stay good.
      cache_ttl: 1h
      # How long fetching may take.
      timeout: 1m
  tls:
    # PEM file of the port's certificate and those that lead to its root. Read again when it changes.
    cert: null
    # PEM file of its key.
    key: null
    # PEM file of roots: only clients with a certificate of one of them may connect.
    client_cas: null

upstream:
  # Where to listen.
  bind_addr: ":8001"
  # The address others use, where it differs from the bound one.
  advertise_addr: ""
  auth:
    # Secret of HS256, HS384 and HS512 tokens.
    hmac_secret_key: ""
    # PEM text of the public key of RS256, RS384 and RS512 tokens.
    rsa_public_key: ""
    # PEM text of the public key of ES256 and ES384 tokens.
    ecdsa_public_key: ""
    # What `aud` has to contain. Empty: anything.
    audience: ""
    # What `iss` has to be. Empty: anything.
    issuer: ""
    # Let tunnels live on when the token that opened them expires.
    disable_disconnect_on_expiry: false
    jwks:
      # `https://…`, `http://…` or `file:///…`. Empty: none.
      endpoint: ""
      # How old the keys may get before they are fetched again. A token with an unknown `kid` fetches them
      # sooner, once in five minutes at most. While fetching fails, the old keys stay good.
      cache_ttl: 1h
      # How long fetching may take.
      timeout: 1m
  tls:
    # PEM file of the port's certificate and those that lead to its root. Read again when it changes.
    cert: null
    # PEM file of its key.
    key: null
    # PEM file of roots: only clients with a certificate of one of them may connect.
    client_cas: null
  rebalance:
    # How far above the cluster's average a node may be: 0.2 is a fifth. 0: never rebalance.
    threshold: 0.0
    # Agents sent away each second at most, as a share of the average.
    shed_rate: 0.005
    # A node with fewer agents than this keeps them all.
    min_conns: 50
  # Agents of other owners, each with keys of their own: `{id, auth}`. Once there is one, every agent
  # has to name its tenant (`connect.tenant_id`). In the file only.
  tenants: []

admin:
  # Where to listen.
  bind_addr: ":8002"
  # The address others use, where it differs from the bound one.
  advertise_addr: ""
  auth:
    # Secret of HS256, HS384 and HS512 tokens.
    hmac_secret_key: ""
    # PEM text of the public key of RS256, RS384 and RS512 tokens.
    rsa_public_key: ""
    # PEM text of the public key of ES256 and ES384 tokens.
    ecdsa_public_key: ""
    # What `aud` has to contain. Empty: anything.
    audience: ""
    # What `iss` has to be. Empty: anything.
    issuer: ""
    # Let tunnels live on when the token that opened them expires.
    disable_disconnect_on_expiry: false
    jwks:
      # `https://…`, `http://…` or `file:///…`. Empty: none.
      endpoint: ""
      # How old the keys may get before they are fetched again. A token with an unknown `kid` fetches them
      # sooner, once in five minutes at most. While fetching fails, the old keys stay good.
      cache_ttl: 1h
      # How long fetching may take.
      timeout: 1m
  tls:
    # PEM file of the port's certificate and those that lead to its root. Read again when it changes.
    cert: null
    # PEM file of its key.
    key: null
    # PEM file of roots: only clients with a certificate of one of them may connect.
    client_cas: null
    client:
      # PEM file of root certificates to trust instead of the system's.
      root_cas: null
      # PEM file of our own certificate, for servers that ask for one.
      cert: null
      # PEM file of its key.
      key: null
      # The name the server's certificate has to be for. Empty: the host that is connected to.
      server_name: ""
      # Take any certificate. Whoever is on the way can then read and change everything: for tests only.
      insecure_skip_verify: false

cluster:
  # This node's id. Default: the prefix and seven random characters, new at every start.
  node_id: ""
  # What a made-up node id starts with.
  node_id_prefix: ""
  # Addresses or names of nodes to join, `host` or `host:port`. A name may stand for many addresses;
  # it is looked up again as long as the node runs.
  join: []
  # How long the first join may take.
  join_timeout: 1m
  # Stop if no node could be joined in that time.
  abort_if_join_fails: true
  # What all nodes of the cluster know: encrypts gossip and authenticates nodes to each other.
  secret: ""
  # A file that holds the secret.
  secret_file: null
  gossip:
    # Where to listen, TCP and UDP.
    bind_addr: ":8003"
    # The address other nodes use, where it differs from the bound one.
    advertise_addr: ""
    # How often membership changes are passed on.
    interval: 100ms
    # Largest UDP packet, bytes.
    max_packet_size: 1400
  peer:
    # Where to listen.
    bind_addr: ":8004"
    # The address others use, where it differs from the bound one.
    advertise_addr: ""
    tls:
      # PEM file of the port's certificate and those that lead to its root. Read again when it changes.
      cert: null
      # PEM file of its key.
      key: null
      # PEM file of roots: only clients with a certificate of one of them may connect.
      client_cas: null
      client:
        # PEM file of root certificates to trust instead of the system's.
        root_cas: null
        # PEM file of our own certificate, for servers that ask for one.
        cert: null
        # PEM file of its key.
        key: null
        # The name the server's certificate has to be for. Empty: the host that is connected to.
        server_name: ""
        # Take any certificate. Whoever is on the way can then read and change everything: for tests only.
        insecure_skip_verify: false

tunnel:
  # HTTP/2 window of one stream. It caps one transfer at window / round-trip time.
  stream_window: 1MiB
  # HTTP/2 window of the whole tunnel: what it may hold in memory.
  connection_window: 16MiB
  # How often the other end is asked whether it lives.
  ping_interval: 10s
  # How long its answer may take before the tunnel is taken for dead.
  ping_timeout: 5s
# WebAssembly plugins, in the order they see a request. In the file only; see docs/plugins.md.
plugins: []
# Where compiled plugins are kept, open to this user alone. Default: `piko/plugins` in the user's
# cache directory.
plugin_cache_dir: null

log:
  # `debug`, `info`, `warn` or `error`.
  level: info
  # Modules to log at every level.
  subsystems: []
# How long a stopping node waits for agents to leave and requests to finish.
grace_period: 1m
# How long a stopping node says "not ready" before it sends agents away, so that load balancers
# notice. Kubernetes: at least one period of the readiness probe.
shutdown_delay: 0s
