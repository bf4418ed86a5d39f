# line 5: needs the name of one endpoint, not a pattern
proxy:
  endpoints:
    db-*:
      port: 5432
