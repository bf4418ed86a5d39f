# line 6: routes have no parameters
proxy:
  endpoints:
    app:
      routes:
        - {path: "/users/{id}/secrets", respond: {status: 403}}
