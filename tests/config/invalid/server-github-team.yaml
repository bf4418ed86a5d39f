# line 6: "sales" matches no GitHub user
proxy:
  logins:
    staff: {provider: github, client_id: piko, client_secret: the-client-secret}
  endpoints:
    app: {access: {any_of: [{login: {name: staff, claims: {teams: [sales]}}}]}}
