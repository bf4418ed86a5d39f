# line 4: unknown field "latency"; use method, host,
proxy:
  access_log:
    fields: [path, latency]
