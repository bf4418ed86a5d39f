# line 7: "connection" is a hop-by-hop or internal header
proxy:
  endpoints:
    shop:
      rate_limit:
        requests: 10
        by: {header: connection}
