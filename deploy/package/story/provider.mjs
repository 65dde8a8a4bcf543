// The example company's OpenID Connect provider: node provider.mjs ISSUER CLIENT-SECRET REDIRECT-URI
// Every visitor is logged in as bob, without a form.
import { generateKeyPairSync } from "node:crypto";
import { createRequire } from "node:module";

const { Provider } = await import(createRequire(new URL("../../../ui/", import.meta.url)).resolve("oidc-provider"));
const [issuer, secret, redirectUri] = process.argv.slice(2);
const key = generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" });
const bob = { sub: "1002", preferred_username: "bob", email: "bob@example.net", email_verified: true, groups: ["/it"] };

const provider = new Provider(issuer, {
  clients: [{ client_id: "cvlan", client_secret: secret, redirect_uris: [redirectUri] }],
  jwks: { keys: [key] },
  cookies: { keys: ["story"] },
  claims: { openid: ["sub", "groups"], profile: ["preferred_username"], email: ["email", "email_verified"] },
  conformIdTokenClaims: false,
  features: { devInteractions: { enabled: false } },
  findAccount: () => ({ accountId: bob.sub, claims: () => bob }),
});

provider.use(async (ctx, next) => {
  if (!ctx.path.startsWith("/interaction/")) return next();
  const { params } = await provider.interactionDetails(ctx.req, ctx.res);
  const grant = new provider.Grant({ clientId: params.client_id, accountId: bob.sub });
  grant.addOIDCScope(params.scope);
  const result = { login: { accountId: bob.sub }, consent: { grantId: await grant.save() } };
  ctx.redirect(await provider.interactionResult(ctx.req, ctx.res, result));
});
provider.listen(new URL(issuer).port);
