# line 5: contains an unexpanded
# Long enough to be taken for the secret itself.
upstream:
  auth:
    hmac_secret_key: ${PIKO_UPSTREAM_AUTH_HMAC_SECRET_KEY}
