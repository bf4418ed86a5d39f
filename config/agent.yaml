# The endpoints to register, and the services behind them.
listeners:
  - endpoint_id: my-endpoint
    addr: localhost:4000
    protocol: http  # or tcp, udp
# Shorthand for HTTP listeners: `my-endpoint/localhost:4000`.
endpoints: []

discovery:
  # Publish containers that have `piko.*` labels, while they run and are healthy. Write `{}` for the defaults.
  docker: null
  # Publish LoadBalancer Services and Ingresses of one class. The agent uses the kubeconfig if there is one,
  # or else its pod's service account. Write `{}` for the defaults.
  kubernetes: null

connect:
  # URL of the cluster's upstream port, usually behind a load balancer. A path is used as a prefix.
  url: "http://localhost:8001"
  # Bearer token.
  token: ""
  # File that contains the token. When it changes, open tunnels switch to the new token.
  token_file: null
  # Program and arguments that print a token, run without a shell. It runs before each connection, and again before
  # a JWT expires. Open tunnels switch to the new token.
  token_command: []
  # The agent's name in `piko agents` and in events. It grants no access. Default: the host name.
  name: ""
  # Labels to find the agent by, as `{region: eu}` or `[region=eu]`. They grant no access.
  labels: []
  # The tenant whose keys verify the token.
  tenant_id: ""
  # Time limit for the first connection. After that, the agent reconnects indefinitely.
  timeout: 30s
  # Number of tunnels, from 1 to 8, each to a different node, so that clients do not notice the loss of one. A
  # smaller cluster gets one per node.
  tunnels: 2
  # Maximum connections to the nodes, counting tunnels, lanes and attempts, for a proxy or load balancer that limits
  # them. If a new tunnel needs one, a lane is closed, or else a replaced tunnel with its sessions. Default: no limit.
  max_connections: null
  # Extra headers for the handshake request, as `NAME: VALUE`, for example for a gateway in front of the nodes.
  headers: []
  # `auto`, `upgrade` or `websocket`.
  transport: auto
  # Forward proxy: `http://user:password@host:3128`, `https://…`, `socks5://…`, or `socks5h://…` to let the proxy
  # resolve names. An `https` proxy must be trusted by the system or by `tls.root_cas`. If empty, `HTTPS_PROXY` (for
  # https), `HTTP_PROXY` (for http) or `ALL_PROXY` applies, except for hosts in `NO_PROXY`.
  proxy_url: ""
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
# Default time limit for a service's response headers. Does not apply to requests that accept `text/event-stream`,
# or to gRPC calls, which use their own deadline if they have one. Unless this is changed, a TCP service has one
# minute to accept a connection.
timeout: 10m

http_client:
  # Interval of TCP keepalive probes on a silent connection.
  keep_alive_timeout: 30s
  # Time an idle connection is kept. Keep it below the service's own timeout, so that requests do not race with its
  # close: gunicorn uses 2 s; uvicorn, Node and Apache use 5 s. A shorter timeout in the service's `Keep-Alive`
  # header takes precedence.
  idle_conn_timeout: 1.5s
  # Maximum idle connections per service, or -1 for no limit.
  max_idle_conns: 512
  # Accepted for compatibility with Piko in Go, and ignored. The agent never compresses or requests compression.
  disable_compression: false

server:
  # Serve `/metrics`, `/health` and `/ready`. `/ready` returns 503 while no tunnel is open, and until a node has
  # responded to the first listeners from `discovery`.
  enabled: false
  # Listen address.
  bind_addr: ":5000"

inspect:
  # Loopback address to listen on. If the port is taken, the next free one is used. If unset, there is no inspector,
  # except that `piko agent http` uses `127.0.0.1:4040`.
  bind_addr: null
  # Let nodes query recent requests, with secrets redacted. Anyone with a token for an admin port of the cluster can
  # then see them. Does not require `bind_addr`.
  nodes: false
  # Disable the inspector, overriding the other keys.
  disable: false
  # Maximum recorded size of each body. A longer body is truncated and cannot be replayed.
  max_body: 64KiB
  # Memory limit for all recorded requests. The oldest are evicted first.
  memory: 32MiB
  # Additional header and query parameter names to redact. `authorization`, `proxy-authorization`, `cookie`,
  # `set-cookie`, `x-api-key`, `access_token` and similar names are always redacted.
  redact: []
  # Show secrets instead of redacting them.
  show_secrets: false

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
# Time to wait for requests in flight at shutdown.
grace_period: 1m
