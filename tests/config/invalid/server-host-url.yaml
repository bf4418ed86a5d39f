# line 5: is not a valid host name
proxy:
  endpoints:
    shop:
      hosts: ["https://shop.example.org"]
