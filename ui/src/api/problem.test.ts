import { describe, expect, it } from "vitest";
import { Problem, problemOf, problemRead } from "./problem";

const reply = (status: number, body: string, headers: Record<string, string>) =>
  problemRead(new Response(body, { status, headers }));

describe("problemRead", () => {
  it("takes title, detail and code from problem+json", async () => {
    const problem = await reply(
      409,
      JSON.stringify({ type: "about:blank", title: "Conflict", status: 409, detail: "taken", code: "cidr_overlap" }),
      { "Content-Type": "application/problem+json" },
    );
    expect(problem).toMatchObject({ status: 409, code: "cidr_overlap", title: "Conflict", detail: "taken" });
    expect(problem.message).toBe("taken");
  });

  it.each([
    ["node not found in this tenant; `cvlanctl node list` shows the nodes", "node not found in this tenant"],
    ["route not found; list routes with `cvlanctl route list`", "route not found"],
    ["the outcome is unknown; check `cvlanctl cluster status`", "the outcome is unknown"],
    ["Not found. Run `cvlanctl api-key list --all`.", "Not found."],
    ["not found; `cvlanctl route list` shows the exit nodes, which route 0.0.0.0/0 or ::/0", "not found"],
    ["bring them online (`cvlanctl cluster ca status` lists them), or wait", "bring them online, or wait"],
    ["ask a voter (`cvlanctl cluster status` lists them)", "ask a voter"],
    [
      "late; check `cvlanctl cluster status` before you try again",
      "late; check the current state before you try again",
    ],
    ["in use; run `cvlanctl node delete a`", "in use; run `cvlanctl node delete a`"],
    ["full; `cvlanctl node list` shows them. Delete one.", "full; `cvlanctl node list` shows them. Delete one."],
    ["rules name it; change them first, then delete it", "rules name it; change them first, then delete it"],
    ["the disk is full (os error 28); free some space", "the disk is full; free some space"],
  ])("shows %j as %j", async (detail, shown) => {
    const problem = await reply(409, JSON.stringify({ detail }), { "Content-Type": "application/problem+json" });
    expect(problem.detail).toBe(shown);
  });

  it("keeps Retry-After", async () => {
    const problem = await reply(429, JSON.stringify({ code: "rate_limited", title: "Too many" }), {
      "Content-Type": "application/problem+json",
      "Retry-After": "7",
    });
    expect(problem.retryAfter).toBe(7);
  });

  it.each([
    ["a proxy's page", 502, "<html>Bad gateway</html>", "text/html"],
    ["broken JSON", 500, "{", "application/problem+json"],
    ["JSON that is no problem", 500, "[1]", "application/json"],
    ["JSON null", 500, "null", "application/json"],
  ])("does not show %s as a controller error", async (_, status, body, type) => {
    const problem = await reply(status, body, { "Content-Type": type });
    expect(problem).toMatchObject({ status, code: "unknown" });
    expect(problem.detail).not.toContain("<html>");
  });
});

describe("problemOf", () => {
  it("passes problems through and names an unreachable controller", () => {
    const problem = new Problem(404, "node_unknown", "Not found", "");
    expect(problemOf(problem)).toBe(problem);
    expect(problemOf(new TypeError("Failed to fetch")).code).toBe("unreachable");
    expect(problemOf("odd")).toMatchObject({ code: "page_failed", detail: "odd" });
  });
});
