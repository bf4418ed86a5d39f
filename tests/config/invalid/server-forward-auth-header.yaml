# line 6: is a hop-by-hop or internal header
proxy:
  endpoints:
    shop:
      access:
        any_of: [{forward_auth: {endpoint: auth, copy_headers: [x-piko-auth-user]}}]
