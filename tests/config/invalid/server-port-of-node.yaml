# line 5: 8001 is the port of upstream.bind_addr
proxy:
  endpoints:
    db:
      port: 8001
