# line 6: set exactly one of url and endpoint
proxy:
  endpoints:
    shop:
      access:
        any_of: [{forward_auth: {url: "http://127.0.0.1:4180/", endpoint: auth}}]
