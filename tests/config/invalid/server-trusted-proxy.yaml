# line 3: "10.0.0.0/33" is not a valid network; expected a value like 10.0.0.0/8
proxy:
  trusted_proxies: [127.0.0.1, 10.0.0.0/33]
