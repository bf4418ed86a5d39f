# Local ports: `{addr, endpoint_id}`. In the file only.
ports: []

connect:
  # The proxy port of the cluster, usually a load balancer's. A path is kept as prefix.
  url: "http://localhost:8000"
  # Bearer token.
  token: ""
  # A file that holds the token. Read again for each connection.
  token_file: null
  # How long connecting to an endpoint may take.
  timeout: 30s
  # More headers of the requests for connections, such as an API key that a plugin asks for: `x-api-key: KEY`.
  headers: []
  # `auto` (WebSocket, else `upgrade`), `websocket` or `upgrade`. WebSocket pings keep idle connections open through
  # load balancers; `upgrade` has no pings and less overhead.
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

log:
  # `debug`, `info`, `warn` or `error`.
  level: info
  # `text`, `json`, `logfmt`, or `auto`: text on a terminal, otherwise JSON.
  format: auto
  # Modules to log at `debug` level, regardless of `level`.
  subsystems: []
