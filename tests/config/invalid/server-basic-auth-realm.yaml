# line 6: is not a valid realm
proxy:
  endpoints:
    shop:
      access:
        any_of: [{basic_auth: {file: users, realm: 'the "shop"'}}]
