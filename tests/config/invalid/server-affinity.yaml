# line 4: has more than one of cookie, header and client_ip; set only one
proxy:
  endpoints:
    shop: {affinity: {cookie: piko, client_ip: true}}
