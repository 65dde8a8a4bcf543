import { type FormEvent, useState } from "react";
import { login } from "../../api/session";
import { Button } from "../../kit/button";
import { Field } from "../../kit/field";
import { Mark } from "../../kit/icon";
import { ProblemBox } from "../../kit/problem";
import { routeGo, routeHref, useRoute } from "../../lib/route";
import { type Account, accountLogin, accountPropose, lastLoginTenant, lastLoginTenantSet, linkedUser } from "./account";

/** `why` explains why the previous session ended. */
export function Login({ why }: { why: string | undefined }) {
  const route = useRoute();
  const [typed, setTyped] = useState<Partial<Account>>({});
  const account = { ...accountPropose(route, lastLoginTenant()), ...typed };
  const { name, tenant } = account;
  const [password, setPassword] = useState("");
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState<unknown>();
  const submit = async (event: FormEvent) => {
    event.preventDefault();
    if (busy) return;
    setBusy(true);
    setError(undefined);
    try {
      const attempt = (each: string) => login(name.trim(), password, each.trim().toLowerCase());
      lastLoginTenantSet(await accountLogin(account, attempt));
      if (linkedUser(route)) routeGo(routeHref(route.tenant), true);
    } catch (problem) {
      setError(problem);
      setBusy(false);
    }
  };
  return (
    <main className="grid h-full place-items-center overflow-auto p-6">
      <form onSubmit={submit} className="grid w-full max-w-88 gap-5" noValidate>
        <Title />
        <div className="grid gap-4 rounded-xl border bg-panel p-5 shadow-sm">
          {why && !error && (
            <p role="status" className="text-muted">
              {why}
            </p>
          )}
          <Field
            label="Name"
            value={name}
            onChange={(name) => setTyped({ ...typed, name })}
            autoComplete="username"
            autoCapitalize="none"
            autoFocus={!name}
            required
          />
          <Field
            label="Password"
            type="password"
            value={password}
            onChange={setPassword}
            autoComplete="current-password"
            autoFocus={name !== ""}
            required
          />
          <Field
            label="Tenant"
            value={tenant}
            onChange={(tenant) => setTyped({ ...typed, tenant, isGuess: false })}
            autoComplete="organization"
            autoCapitalize="none"
            hint="Ask your administrator. Cluster-wide users leave it empty."
          />
          <ProblemBox error={error} />
          <Button type="submit" variant="solid" className="h-9 justify-center" disabled={busy || !name || !password}>
            {busy ? "Logging in…" : "Log in"}
          </Button>
        </div>
        {!tenant && <FirstPassword />}
      </form>
    </main>
  );
}

const FirstPassword = () => (
  <p className="text-center text-xs text-muted">
    The controller printed the password of admin at its first start. It is also in{" "}
    <code className="mono">keys/bootstrap</code> in its data directory.
  </p>
);

const Title = () => (
  <div className="grid justify-items-center gap-3 pb-1">
    <Mark className="size-11" />
    <h1 className="text-xl font-semibold">Log in to CVLAN</h1>
  </div>
);
