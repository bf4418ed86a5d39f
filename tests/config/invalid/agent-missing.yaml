# line 3: listeners[0].addr: is missing; set a service address such as localhost:4000, or destinations
listeners:
  - endpoint_id: a
