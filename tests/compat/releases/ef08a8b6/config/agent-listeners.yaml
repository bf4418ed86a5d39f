# An agent with two services: one HTTP, one TCP.
listeners:
  - endpoint_id: web
    addr: localhost:4000
    timeout: 1m
  - endpoint_id: ssh
    addr: localhost:22
    protocol: tcp
connect:
  url: https://tunnel.example.com
  token_file: /secrets/piko-token
