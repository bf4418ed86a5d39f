# line 3: listeners[0].addr: is missing; set a value, such as "localhost:4000"
listeners:
  - endpoint_id: a
