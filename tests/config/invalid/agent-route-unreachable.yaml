# line 7: is unreachable; move it before routes[0]
listeners:
  - endpoint_id: my-endpoint
    addr: 4000
    routes:
      - {path: /api, addr: 4001}
      - {path: /api/v2, addr: 4002}
