# line 7: "x-piko-auth-user" is reserved for Piko
proxy:
  endpoints:
    shop:
      headers:
        request:
          set: {x-piko-auth-user: admin}
