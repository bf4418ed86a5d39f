# line 7: "https://app.example.org/" is not an origin as browsers send it; write https://app.example.org
proxy:
  endpoints:
    shop:
      cors:
        origins:
          - https://app.example.org/
