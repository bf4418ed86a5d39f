# line 4: set exactly one of secret and secret_file
events:
  webhooks:
    - url: https://example.com/piko
