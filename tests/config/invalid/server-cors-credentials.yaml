# line 6: "*" is not allowed with credentials: true; list each value
proxy:
  endpoints:
    shop:
      cors:
        origins: ["*"]
        credentials: true
