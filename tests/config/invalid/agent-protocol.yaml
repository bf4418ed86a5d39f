# line 5: unknown value `carrier`; expected one of: http, tcp, udp
listeners:
  - endpoint_id: a
    addr: "4000"
    protocol: carrier
