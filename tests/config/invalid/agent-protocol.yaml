# line 5: unknown value `udp`; expected one of: http, tcp
listeners:
  - endpoint_id: a
    addr: "4000"
    protocol: udp
