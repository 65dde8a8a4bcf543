import { expect, it } from "vitest";
import { API_KEY } from "../../gen/api";
import { apiKeyExpiry, apiKeyFold } from "./model";

const NOW = Date.parse("2026-03-01T12:00:00Z");

it.each([
  ["2026-05-30T12:00:30Z", "active", "quiet", "90 days left"],
  ["2026-03-04T12:00:00Z", "active", "warn", "3 days left"],
  ["2026-03-01T12:05:00Z", "active", "warn", "5m left"],
  ["2026-03-01T12:00:00Z", "active", "bad", "expired"],
  // The browser's clock is behind the controller's.
  ["2026-03-01T12:05:00Z", "expired", "bad", "expired"],
])("a key that expires at %s and is %s", (expiresAt, status, tone, text) => {
  expect(apiKeyExpiry({ expiresAt, status }, NOW)).toEqual({ tone, text });
});

it("only events of the list's own tenant change it", () => {
  const items = [{ ...API_KEY, id: "k" }];
  const deleted = { apiKey: { deleted: { apiKeyId: "k" } } };
  const fold = (event: object, tenantId: string) =>
    apiKeyFold(items, event as never, { args: [tenantId], complete: true });
  expect(fold(deleted, "")).toEqual([]);
  expect(fold(deleted, "t")).toBe(items);
  expect(fold({ tenantId: "t", apiKey: { created: {} } }, "t")).toBeUndefined();
  expect(fold({ tenantId: "t", apiKey: { created: {} } }, "")).toBe(items);
});
