# line 4: upstream.auth.rsa_public_key: expected a PEM-encoded public key
upstream:
  auth:
    rsa_public_key: not a key
