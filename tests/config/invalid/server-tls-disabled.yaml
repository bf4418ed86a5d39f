# line 4: admin.tls.enabled: is false, so client_cas would admit clients without a certificate
admin:
  tls:
    enabled: false
    cert: /piko/cert.pem
    key: /piko/key.pem
    client_cas: /piko/operators.pem
