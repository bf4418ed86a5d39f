# line 5: proxy.tenants.acme.auth: has no key, so its issuer has no effect
proxy:
  tenants:
    acme:
      auth: {issuer: "https://id.example.com"}
