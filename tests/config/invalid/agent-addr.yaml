# line 4: "nonsense" is not a service address; use a form like 4000, localhost:4000
listeners:
  - endpoint_id: a
    addr: nonsense
