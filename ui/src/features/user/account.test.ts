import { expect, it } from "vitest";
import { Problem } from "../../api/problem";
import { routeParse } from "../../lib/route";
import { accountLogin, accountPropose, loginHref } from "./account";

it.each([
  ["", undefined, { name: "admin", tenant: "", isGuess: false }],
  ["#/~cluster", undefined, { name: "admin", tenant: "", isGuess: false }],
  ["#/acme/office/db", undefined, { name: "", tenant: "acme", isGuess: true }],
  ["#/acme/office/db", "", { name: "admin", tenant: "", isGuess: false }],
  ["", "acme", { name: "", tenant: "acme", isGuess: false }],
  ["#/join?key=x&tenant=acme", "other", { name: "", tenant: "acme", isGuess: false }],
  ["#/join?key=x", undefined, { name: "", tenant: "", isGuess: false }],
  [loginHref("acme", "ada@example.org"), "", { name: "ada@example.org", tenant: "acme", isGuess: false }],
  [loginHref("", "root"), "acme", { name: "root", tenant: "", isGuess: false }],
])("proposes an account at %j after a login to %j", (hash, last, account) => {
  expect(accountPropose(routeParse(hash), last)).toEqual(account);
});

it.each([
  [true, "acme", "login_failed", ["acme"], "acme"],
  [true, "", "login_failed", ["acme", ""], ""],
  [true, "other", "login_failed", ["acme", ""], "login_failed"],
  [true, "", "login_locked", ["acme"], "login_locked"],
  [false, "", "login_failed", ["acme"], "login_failed"],
])("guess: %s, the user's tenant: %j, refusal: %s", async (isGuess, own, code, attempts, result) => {
  const tried: string[] = [];
  const login = async (tenant: string) => {
    tried.push(tenant);
    if (tenant !== own) throw new Problem(401, code, "", "");
  };
  const outcome = await accountLogin({ name: "ada", tenant: "acme", isGuess }, login).catch((error) => error.code);
  expect({ tried, outcome }).toEqual({ tried: attempts, outcome: result });
});
