# line 6: "b.example.com" is also listed in proxy.domains
proxy:
  domains: [b.example.com]
  tenants:
    acme:
      domains: [b.example.com]
