# line 4: invalid URL; write it like https://example.com/piko
events:
  webhooks:
    - url: ftp://example.com/piko
      secret_file: secret
