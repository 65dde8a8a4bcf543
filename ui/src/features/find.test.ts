import { describe, expect, it } from "vitest";
import type { Cvlan, Node, Tenant } from "../api/types";
import { CVLAN, NODE, TENANT } from "../gen/api";
import { findEverywhere, type Progress, partsOf, type Sources, TARGETS_MAX } from "./find";

const tenant = (slug: string): Tenant => ({ ...TENANT, id: slug, slug, cvlanCount: 1, nodeCount: 1 });
const cvlan = (name: string): Cvlan => ({ ...CVLAN, id: name, name, ipv4Cidr: "10.0.0.0/24" });
const node = (name: string, cvlanId: string, more = {}): Node => ({
  ...NODE,
  id: `${name} ${cvlanId}`,
  name,
  cvlanId,
  ...more,
});

const TENANTS = [tenant("acme"), tenant("globex")];
const CVLANS: Record<string, Cvlan[]> = { acme: [cvlan("prod"), cvlan("web-net")], globex: [cvlan("lab")] };
const NODES: Record<string, Node[]> = {
  acme: [
    node("web", "prod", { ipv4: "10.0.0.2", description: "Sells shoes" }),
    node("web", "web-net", { ipv4: "10.0.1.2" }),
    node("acme-db", "prod", { ipv4: "10.0.0.3" }),
  ],
  globex: [node("probe", "lab", { ipv6: "fd00::7" })],
};

/** The controller matches one substring, like LIKE %text%. */
const sources = (asked: string[] = []): Sources => ({
  cvlans: async ({ slug }) => CVLANS[slug] ?? [],
  nodes: async ({ slug }, part, most) => {
    asked.push(`${slug}: ${part}`);
    const found = (NODES[slug] ?? []).filter(({ name, ipv4, ipv6, description }) =>
      `${name} ${ipv4} ${ipv6} ${description}`.toLowerCase().includes(part),
    );
    return found.slice(0, most);
  },
});

async function search(text: string, tenants = TENANTS, from = sources()) {
  let last: Progress = { targets: [], responded: 0, failed: 0 };
  await findEverywhere(tenants, partsOf(text), from, new AbortController().signal, (progress) => {
    last = progress;
  });
  return last;
}

describe("the search over all tenants", () => {
  it.each([
    ["probe", ["#/globex/lab/probe"]],
    ["FD00::7", ["#/globex/lab/probe"]],
    ["10.0.0.2", ["#/acme/prod/web"]],
    ["shoes", ["#/acme/prod/web"]],
    ["sells web", ["#/acme/prod/web"]],
    // A term may match the tenant or a network.
    ["acme probe", []],
    ["globex probe", ["#/globex/lab/probe"]],
    ["prod web", ["#/acme/prod/web"]],
    ["acme", ["#/acme/prod", "#/acme/web-net", "#/acme/prod/acme-db"]],
    ["lab", ["#/globex/lab"]],
    ["nothing", []],
  ])("finds “%s”", async (text, hrefs) => {
    expect((await search(text)).targets.map(({ href }) => href)).toEqual(hrefs);
  });

  it("queries each tenant once if a term can only match a machine", async () => {
    const asked: string[] = [];
    await search("prod shoes", TENANTS, sources(asked));
    expect(asked).toEqual(["acme: shoes", "globex: shoes"]);
  });

  it("continues after a tenant fails, and reports it", async () => {
    const working = sources();
    const failing: Sources = {
      ...working,
      cvlans: (each) => (each.slug === "acme" ? Promise.reject(new Error("gone")) : working.cvlans(each)),
    };
    expect(await search("probe", TENANTS, failing)).toMatchObject({
      responded: 1,
      failed: 1,
      targets: [{ name: "probe" }],
    });
  });

  it("stops at the result limit", async () => {
    const asked: string[] = [];
    const many: Sources = {
      cvlans: async () => [cvlan("net")],
      nodes: async ({ slug }) => {
        asked.push(slug);
        return Array.from({ length: 30 }, (_, at) => node(`m-${at}`, "net"));
      },
    };
    const tenants = Array.from({ length: 100 }, (_, at) => tenant(`t${at}`));
    expect((await search("m-", tenants, many)).targets).toHaveLength(TARGETS_MAX);
    expect(asked.length).toBeLessThan(10);
  });
});
