# Every key of Piko's own forward configuration, and ours.
ports:
  - addr: 3000
    endpoint_id: my-endpoint
  - addr: 127.0.0.1:3001
    endpoint_id: my-database
proxies:
  - addr: 127.0.0.1:1080
    endpoint_id: my-network
connect:
  url: https://piko.example.com:8000
  token: my-token
  token_command: []
  tenant_id: acme
  timeout: 15s
  headers: ["x-api-key: my-key"]
  transport: auto
  tls:
    insecure_skip_verify: true
log:
  level: info
