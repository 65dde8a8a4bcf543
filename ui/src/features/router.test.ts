import { expect, it } from "vitest";
import { routeParse } from "../lib/route";
import { pageOf } from "./nav";
import { titleOf } from "./router";

it.each([
  ["#/", "machines", "CVLAN"],
  ["#/acme", "machines", "Machines · acme · CVLAN"],
  ["#/acme?q=off", "machines", "Machines · acme · CVLAN"],
  ["#/acme/office", "networks", "office · acme · CVLAN"],
  ["#/acme/office/web", "machines", "web · office · acme · CVLAN"],
  ["#/acme/~/0192", "machines", "0192 · acme · CVLAN"],
  ["#/acme/~networks", "networks", "Networks · acme · CVLAN"],
  ["#/acme/~access", "access", "Access rules · acme · CVLAN"],
  ["#/~events", "events", "Events · CVLAN"],
  ["#/~cluster", "controllers", "Controllers · CVLAN"],
])("%s is on the page %s, with the title “%s”", (hash, page, title) => {
  const route = routeParse(hash);
  expect([pageOf(route), titleOf(route)]).toEqual([page, title]);
});
