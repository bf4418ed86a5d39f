# line 5: is not a valid host; use keep, service, or a host like localhost:8888
listeners:
  - endpoint_id: my-endpoint
    addr: 4000
    host_header: http://localhost:4000
