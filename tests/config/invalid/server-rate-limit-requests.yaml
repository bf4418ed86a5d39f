# line 6: must be at least 1; remove rate_limit to allow any rate
proxy:
  endpoints:
    shop:
      rate_limit:
        requests: 0
