# line 5: is empty, which would disable authentication
listeners:
  - endpoint_id: my-endpoint
    addr: 4000
    basic_auth: ""
