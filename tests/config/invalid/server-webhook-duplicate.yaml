# line 5: another webhook has the same URL; list all types in one entry
events:
  webhooks:
    - {url: "https://example.com/piko", secret_file: secret}
    - {url: "https://example.com/piko", secret_file: secret}
