# line 7: shop.example.org is already a host of proxy.endpoints.a
proxy:
  endpoints:
    a:
      hosts: [shop.example.org]
    b:
      hosts: [Shop.example.org]
