// A real OpenID Connect provider (npm's oidc-provider) on loopback, for browser tests and Rust tests.
//
// As a module:  const provider = await startProvider(); provider.setAccount('sub-1', { preferred_username: 'ada' });
// As a program: prints the issuer's URL, and exits when stdin closes. POST /control/METHOD with a JSON array of
//               arguments calls that method, and returns its result.
//
// The login form has the field "Account", for a `sub`, and the button "Sign in". The client may use any redirect URI on
// loopback.
import { constants, createHmac, generateKeyPairSync, randomUUID, sign } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { fileURLToPath } from "node:url";
import { Provider } from "oidc-provider";

export const CLIENT_ID = "cvlan";
/** Its punctuation requires the form encoding of RFC 6749, section 2.3.1. */
export const CLIENT_SECRET = "secret:of+the%test/client";

const DEFAULTS = {
  /** Closes every connection without a response. */
  down: false,
  /** The only client authentication that the token endpoint accepts. */
  authMethod: "client_secret_basic",
  /** Leaves an account's claims out of the ID token. */
  userinfoOnly: false,
  /** The status of the userinfo response. */
  userinfoStatus: 200,
  /** False imitates a provider without RFC 9207. */
  sendsIss: true,
  /** Replace fields of the discovery document, claims of the userinfo response, and claims of the ID token. */
  discovery: {},
  userinfo: {},
  idToken: {},
  /** Spoils the ID token's signature: 'none', 'HS256', 'unknown-key' or 'altered'. */
  forgery: "",
};

const LOGIN_FORM = `<!doctype html><html lang="en"><title>Test provider</title>
<form><label>Account <input name="account"></label><button>Sign in</button></form>`;

const encode = (value) => Buffer.from(JSON.stringify(value)).toString("base64url");

function generateKey(alg) {
  const curves = { ES256: "P-256", ES384: "P-384" };
  const [type, options] =
    alg === "EdDSA"
      ? ["ed25519"]
      : curves[alg]
        ? ["ec", { namedCurve: curves[alg] }]
        : ["rsa", { modulusLength: 2048 }];
  return { alg, kid: randomUUID(), privateKey: generateKeyPairSync(type, options).privateKey };
}

function signJwt({ alg, kid, privateKey }, claims) {
  const message = `${encode({ alg, kid, typ: "JWT" })}.${encode(claims)}`;
  const pss = alg.startsWith("PS") && {
    padding: constants.RSA_PKCS1_PSS_PADDING,
    saltLength: constants.RSA_PSS_SALTLEN_DIGEST,
  };
  const digest = alg === "EdDSA" ? null : `sha${alg.slice(2)}`;
  const signature = sign(digest, Buffer.from(message), { key: privateKey, dsaEncoding: "ieee-p1363", ...pss });
  return `${message}.${signature.toString("base64url")}`;
}

function forgeJwt(key, claims, forgery) {
  if (forgery === "unknown-key") return signJwt(generateKey("ES256"), claims);
  if (forgery === "altered") return signJwt(key, claims).replace(encode(claims), encode({ ...claims, sub: "other" }));
  const message = `${encode({ alg: forgery, kid: key.kid })}.${encode(claims)}`;
  const mac = createHmac("sha256", CLIENT_SECRET).update(message).digest("base64url");
  return `${message}.${forgery === "none" ? "" : mac}`;
}

/** Storage that outlives a Provider, which is replaced whenever its configuration changes. */
function memoryAdapter() {
  const rows = new Map();
  return (model) => ({
    upsert: async (id, payload) => void rows.set(`${model}:${id}`, payload),
    find: async (id) => rows.get(`${model}:${id}`),
    findByUid: async (uid) => [...rows.values()].find((row) => row.kind === model && row.uid === uid),
    destroy: async (id) => void rows.delete(`${model}:${id}`),
    consume: async (id) => void Object.assign(rows.get(`${model}:${id}`), { consumed: Math.floor(Date.now() / 1000) }),
    revokeByGrantId: async () => {},
  });
}

function createProvider({ issuer, adapter, key, accounts, settings }) {
  const claimNames = [...new Set(["sub", ...[...accounts.values()].flatMap(Object.keys)])];
  const provider = new Provider(issuer, {
    adapter,
    jwks: { keys: [{ ...key.privateKey.export({ format: "jwk" }), kid: key.kid, alg: key.alg, use: "sig" }] },
    enabledJWA: { idTokenSigningAlgValues: [key.alg] },
    cookies: { keys: ["test"] },
    clients: [
      {
        client_id: CLIENT_ID,
        client_secret: CLIENT_SECRET,
        redirect_uris: ["https://127.0.0.1/"],
        id_token_signed_response_alg: key.alg,
        token_endpoint_auth_method: settings.authMethod,
      },
    ],
    clientAuthMethods: [settings.authMethod],
    pkce: { required: () => true },
    // Otherwise a login in a second tab invalidates the first tab's code.
    expiresWithSession: () => false,
    claims: { openid: claimNames, profile: ["name"], email: ["email"] },
    features: { devInteractions: { enabled: false } },
    ttl: { AccessToken: 600, Grant: 600, IdToken: 600, Interaction: 600, Session: 600 },
    findAccount: (_, sub) => ({
      accountId: sub,
      claims: (use) => (use === "id_token" && settings.userinfoOnly ? { sub } : { ...accounts.get(sub), sub }),
    }),
    async loadExistingGrant({ oidc }) {
      const grant = new oidc.provider.Grant({ clientId: CLIENT_ID, accountId: oidc.session.accountId });
      grant.addOIDCScope(oidc.params.scope);
      await grant.save();
      return grant;
    },
    renderError(ctx, error) {
      ctx.body = error;
    },
  });
  provider.Client.prototype.redirectUriAllowed = (uri) => /^(127\.[\d.]+|localhost)$/.test(new URL(uri).hostname);
  provider.use(async (ctx, next) => {
    if (ctx.path.startsWith("/interaction/")) {
      const accountId = ctx.query.account;
      if (!accountId) return void Object.assign(ctx, { type: "html", body: LOGIN_FORM });
      const result = accounts.has(accountId) ? { login: { accountId } } : { error: "access_denied" };
      return ctx.redirect(await provider.interactionResult(ctx.req, ctx.res, result));
    }
    await next();
    alterResponse(ctx, key, settings);
  });
  return provider.callback();
}

function alterResponse(ctx, key, settings) {
  const route = ctx.oidc?.route;
  if (route === "discovery") {
    Object.assign(ctx.body, { authorization_response_iss_parameter_supported: settings.sendsIss }, settings.discovery);
  }
  if (route === "userinfo") {
    Object.assign(ctx.body, settings.userinfo);
    ctx.status = settings.userinfoStatus;
  }
  if (route === "token" && ctx.body.id_token && (settings.forgery || Object.keys(settings.idToken).length)) {
    const claims = { ...JSON.parse(Buffer.from(ctx.body.id_token.split(".")[1], "base64url")), ...settings.idToken };
    ctx.body.id_token = settings.forgery ? forgeJwt(key, claims, settings.forgery) : signJwt(key, claims);
  }
  const location = ctx.response.get("location");
  if (location && !settings.sendsIss) ctx.set("location", location.replace(/&iss=[^&]*/, ""));
}

export async function startProvider() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const issuer = `http://127.0.0.1:${server.address().port}`;
  const state = {
    issuer,
    adapter: memoryAdapter(),
    key: generateKey("ES256"),
    accounts: new Map(),
    settings: DEFAULTS,
  };
  const requests = new Map();
  let handler;
  const update = (change) => {
    Object.assign(state, change);
    handler = undefined;
  };
  const control = {
    /** Creates an account or replaces its claims. Other accounts get `access_denied`. */
    setAccount: (sub, claims) => update({ accounts: state.accounts.set(sub, claims) }),
    /** Replaces the signing key, and withdraws the old one. */
    rotateKeys: (alg = "RS256") => update({ key: generateKey(alg) }),
    /** Settings that are not named return to DEFAULTS. */
    configure: (settings) => update({ settings: { ...DEFAULTS, ...settings } }),
    setDown: (down) => update({ settings: { ...state.settings, down } }),
    /** Signs a JWT as a CI system does. `iss`, `iat` and `exp` have defaults. */
    mint(claims) {
      const iat = Math.floor(Date.now() / 1000);
      return signJwt(state.key, { iss: issuer, iat, exp: iat + 300, ...claims });
    },
    requestCount: (path) => requests.get(path) ?? 0,
  };
  server.on("request", async (request, response) => {
    const { pathname } = new URL(request.url, issuer);
    if (pathname.startsWith("/control/")) {
      const result = control[pathname.slice("/control/".length)](...(await json(request)));
      return response.end(JSON.stringify(result ?? null));
    }
    requests.set(pathname, control.requestCount(pathname) + 1);
    if (state.settings.down) return request.socket.destroy();
    response.setHeader("date", new Date(Date.now()).toUTCString());
    handler ??= createProvider(state);
    handler(request, response);
  });
  const stop = () => server.close().closeAllConnections();
  return Object.assign(control, { issuer, clientId: CLIENT_ID, clientSecret: CLIENT_SECRET, stop });
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  const provider = await startProvider();
  // This changes the clock of the whole process, so the module does not offer it.
  const realNow = Date.now;
  provider.setClockOffset = (seconds) => {
    Date.now = () => realNow() + seconds * 1000;
  };
  console.log(provider.issuer);
  process.stdin.on("end", () => process.exit()).resume();
}
