# line 4: an endpoint name has only letters, digits
ports:
  - addr: 3000
    endpoint_id: a+b
