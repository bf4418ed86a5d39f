// An OpenID Connect provider for tests: node provider.mjs PORT "CALLBACK..." SECRET
// Any password is accepted. The user NAME has the address NAME@example.com, and only `seller` is in the group `sales`.
import Provider from "oidc-provider";

const [port, callbacks, secret] = process.argv.slice(2);

const provider = new Provider(`http://127.0.0.1:${port}`, {
  clients: [{
    client_id: "piko",
    client_secret: secret,
    redirect_uris: callbacks.split(" "),
    grant_types: ["authorization_code", "refresh_token"],
  }],
  claims: { email: ["email", "email_verified"], profile: ["groups"] },
  findAccount: (_context, sub) => ({
    accountId: sub,
    claims: () => ({ sub, email: `${sub}@example.com`, email_verified: true, groups: sub === "seller" ? ["sales"] : [] }),
  }),
  pkce: { required: () => true },
  issueRefreshToken: () => true,
  rotateRefreshToken: true,
  ttl: { AccessToken: 10 },
});

// The built-in pages import a web font.
provider.use(async (context, next) => {
  await next();
  context.set("content-security-policy", "style-src 'unsafe-inline'");
});
provider.listen(Number(port), "127.0.0.1");
