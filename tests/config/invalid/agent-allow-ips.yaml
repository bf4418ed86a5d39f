# line 5: is not an IP address or a CIDR range
listeners:
  - endpoint_id: my-endpoint
    addr: 4000
    allow_ips: [10.0.0.0/33]
