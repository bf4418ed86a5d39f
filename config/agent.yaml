# What to listen on, and the services behind it.
listeners: []
# The same in short, for HTTP: `my-endpoint/localhost:4000`.
endpoints: []

connect:
  # The upstream port of the cluster, usually a load balancer's. A path is kept as prefix.
  url: "http://localhost:8001"
  # Bearer token.
  token: ""
  # A file that holds the token. Read again for each connection.
  token_file: null
  # The tenant whose keys verify the token.
  tenant_id: ""
  # How long the first connect may take. Afterwards the agent tries for ever.
  timeout: 30s
  # Tunnels at once, each to another node, from 1 to 8: when one is lost, clients notice nothing. Where there are
  # fewer nodes, fewer.
  tunnels: 2
  # More headers of the requests for connections, for who stands before the nodes: `NAME: VALUE`.
  headers: []
  # `auto`, `upgrade` or `websocket`.
  transport: auto
  # A proxy on the way: `http://user:password@host:3128`, `https://…`, or SOCKS 5: `socks5://…`, and `socks5h://…` for
  # one that looks up names. An `https` one has to be known to the system or to `tls.root_cas`. Empty: the one that
  # `HTTPS_PROXY` (for https), `HTTP_PROXY` (for http) or `ALL_PROXY` name, but for what `NO_PROXY` excepts.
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
# For listeners without a `timeout` of their own: time to a service's response headers. None for requests that
# accept `text/event-stream`; a gRPC call has its own deadline, or none.
timeout: 1m

http_client:
  # How often a silent connection is probed by TCP.
  keep_alive_timeout: 30s
  # How long an idle connection is kept. Shorter than the services' own limit, so that no request meets the
  # close: gunicorn has 2 s, uvicorn, Node and Apache 5 s. A shorter time that the service announces in
  # `Keep-Alive` is kept to, too.
  idle_conn_timeout: 1.5s
  # Idle connections kept to one service. -1: no limit.
  max_idle_conns: 512
  # For configurations of Piko. Nothing is compressed here, nor asked for compressed.
  disable_compression: false

server:
  # Open it: `/metrics`, `/health`, and `/ready`, which is 503 while there is no tunnel.
  enabled: false
  # Where to listen.
  bind_addr: ":5000"

inspect:
  # Where to listen, on this machine only; where it is taken, on the next port that is free. Left out: there is no
  # inspector, but for `piko agent http`, which has one on `127.0.0.1:4040`.
  bind_addr: null
  # Nodes may ask for recent requests, without their secrets: whoever has a token for an admin port of the cluster
  # sees them. This needs no `bind_addr`.
  nodes: false
  # No inspector, whatever else is said.
  disable: false
  # How much of each body is kept: what is longer is cut, and cannot be sent again.
  max_body: 64KiB
  # What all requests that are kept take of memory: the oldest go first.
  memory: 32MiB
  # Names of headers and query parameters that are secrets, beside those that always are: `authorization`,
  # `proxy-authorization`, `cookie`, `set-cookie`, `x-api-key`, `access_token` and the like.
  redact: []
  # Show secrets.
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
  stall_timeout: 1m
  # Interval between keepalive PINGs.
  ping_interval: 10s
  # A tunnel is closed if a PING is outstanding and no data moves for this long. While data moves,
  # the acknowledgment may take twelve times as long: on a slow link it queues behind earlier data.
  ping_timeout: 5s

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
# How long a stopping agent waits for requests to finish.
grace_period: 1m
