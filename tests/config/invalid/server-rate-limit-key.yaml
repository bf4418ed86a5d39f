# line 7: unknown value `ip`; expected address, identity, endpoint or {header: NAME}
proxy:
  endpoints:
    shop:
      rate_limit:
        requests: 10
        by: ip
