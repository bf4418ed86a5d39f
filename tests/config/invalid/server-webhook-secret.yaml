# line 5: whsec_ must be followed by base64
events:
  webhooks:
    - url: https://example.com/piko
      secret: whsec_not-base64
