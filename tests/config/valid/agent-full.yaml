# Every key of Piko's own agent configuration, and ours.
listeners:
  - endpoint_id: my-endpoint
    addr: localhost:4000
    timeout: 15s
    access_log:
      level: debug
      request_headers:
        allow_list: [accept]
      disable: false
    http_client:
      keep_alive_timeout: 10s
      idle_conn_timeout: 20s
      max_idle_conns: -1
      disable_compression: true
  - endpoint_id: my-secure-endpoint
    addr: https://localhost:4001
    tls:
      root_cas: /piko/root.pem
      cert: /piko/cert.pem
      key: /piko/key.pem
  - endpoint_id: my-dev-server
    addr: http://localhost:8888/lab
    host_header: service
    rewrite_responses: true
    upgrades: [websocket, SPDY]
    basic_auth: me:secret
  - endpoint_id: my-socket
    addr: unix:/run/app.sock
    host_header: app.example.com
  - endpoint_id: my-database
    protocol: tcp
    addr: 5432
    proxy_protocol: v2
    timeout: 5s
endpoints: [another/localhost:4002]
discovery:
  docker: {host: "tcp://socket-proxy:2375", network: web, stale_after: 1m}
  kubernetes: {class: piko, namespaces: [shop, blog], address: tunnel.example.com}
connect:
  url: https://piko.example.com:8001
  token: my-token
  tenant_id: tenant-1
  timeout: 10s
  tunnels: 3
  max_connections: 8
  headers: {x-api-key: my-key}
  transport: websocket
  proxy_url: http://user:password@proxy.example.com:3128
  tls:
    root_cas: /piko/root.pem
    cert: /piko/cert.pem
    key: /piko/key.pem
    server_name: piko.internal
server:
  enabled: true
  bind_addr: 127.0.0.1:5000
traces:
  endpoint: http://127.0.0.1:4317
  sample_ratio: 1
  headers: {x-api-key: my-key}
log:
  level: info
  subsystems: []
grace_period: 30s
