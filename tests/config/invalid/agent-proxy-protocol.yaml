# line 5: requires protocol: tcp; an HTTP service reads X-Forwarded-For
listeners:
  - endpoint_id: my-endpoint
    addr: 4000
    proxy_protocol: v2
