# line 4: an endpoint name has only letters, digits
proxy:
  endpoints:
    "a b": {timeout: 1m}
