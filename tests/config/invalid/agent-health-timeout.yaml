# line 7: must not be longer than the interval, but is
listeners:
  - endpoint_id: a
    addr: 4000
    health:
      tcp: {}
      timeout: 20s
