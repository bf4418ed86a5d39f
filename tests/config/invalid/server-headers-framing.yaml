# line 7: "content-length" is a framing or hop-by-hop header
proxy:
  endpoints:
    shop:
      headers:
        response:
          remove: [content-length]
