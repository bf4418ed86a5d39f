# line 4: proxy.proxy_protocol: applies only to proxy.trusted_proxies
proxy:
  trusted_proxies: []
  proxy_protocol: true
