# line 3: "https://example.com" is not a valid domain
proxy:
  domains: [https://example.com]
