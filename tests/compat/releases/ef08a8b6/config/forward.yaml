# Local ports, as `{addr, endpoint_id}`. Can only be set in the file.
ports: []
# Local SOCKS5 and HTTP proxies, whose clients name destinations. Can only be set in the file.
proxies: []

connect:
  # URL of the cluster's proxy port, usually behind a load balancer. A path is used as a prefix.
  url: "http://localhost:8000"
  # Bearer token.
  token: ""
  # File that contains the token. Reread for each connection.
  token_file: null
  # Program and arguments that print a token, run without a shell before each connection.
  token_command: []
  # The tenant whose keys verify the token, unless an endpoint is written as `TENANT/NAME`.
  tenant_id: ""
  # Time limit for connecting to an endpoint.
  timeout: 30s
  # Extra headers for the handshake request, such as an API key that a plugin requires: `x-api-key: KEY`.
  headers: []
  # `auto` (WebSocket, else `upgrade`), `websocket` or `upgrade`. WebSocket pings keep idle connections open through
  # load balancers; `upgrade` has no pings and less overhead.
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

log:
  # `debug`, `info`, `warn` or `error`.
  level: info
  # `text`, `json`, `logfmt`, or `auto`: text on a terminal, otherwise JSON.
  format: auto
  # Modules to log at `debug` level, regardless of `level`.
  subsystems: []
