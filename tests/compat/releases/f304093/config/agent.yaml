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
  # `auto`, `upgrade` or `websocket`.
  transport: auto
  # An HTTP proxy on the way: `http://user:password@host:3128`. It is asked to CONNECT.
  proxy_url: ""
  tls:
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
# For listeners without a `timeout` of their own: time to a service's response headers.
timeout: 10s

http_client:
  # How often a silent connection is probed by TCP.
  keep_alive_timeout: 30s
  # How long an idle connection is kept: shorter than the services' own keep-alive, so that none is
  # used while it closes.
  idle_conn_timeout: 50s
  # Idle connections kept to one service. -1: no limit.
  max_idle_conns: 512
  # For configurations of Piko. Nothing is compressed here, nor asked for compressed.
  disable_compression: false

server:
  # Open it.
  enabled: false
  # Where to listen.
  bind_addr: ":5000"

tunnel:
  # HTTP/2 window of one stream. It caps one transfer at window / round-trip time.
  stream_window: 1MiB
  # HTTP/2 window of the whole tunnel: what it may hold in memory.
  connection_window: 16MiB
  # How often the other end is asked whether it lives.
  ping_interval: 10s
  # How long its answer may take before the tunnel is taken for dead.
  ping_timeout: 5s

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

log:
  # `debug`, `info`, `warn` or `error`.
  level: info
  # Modules to log at every level.
  subsystems: []
# How long a stopping agent waits for requests to finish.
grace_period: 1m
