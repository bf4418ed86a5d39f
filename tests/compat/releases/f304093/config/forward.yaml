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

log:
  # `debug`, `info`, `warn` or `error`.
  level: info
  # Modules to log at every level.
  subsystems: []
