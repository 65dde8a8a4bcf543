import { describe, expect, it } from "vitest";
import { NODE } from "../../gen/api";
import { nodeDraft, nodeTidy, nodeUpdateOf } from "./form";

describe("the form of a node sends only what changed", () => {
  const node = {
    ...NODE,
    name: "web",
    ipv4: "10.0.0.2",
    description: "Shop",
    tags: ["db", "eu"],
    endpoints: ["192.0.2.1:1"],
  };

  it.each([
    ["nothing", {}, undefined],
    ["tags in another order, one of them twice", { tags: "eu, db eu" }, undefined],
    ["spaces around a text", { description: " Shop " }, undefined],
    ["the name", { name: "www" }, { name: "www" }],
    ["an address", { address: " fd00::9" }, { address: "fd00::9" }],
    ["an empty address", { address: "" }, undefined],
    ["no description", { description: "" }, { description: "" }],
    ["tags", { tags: "web db" }, { tags: ["db", "web"] }],
    ["no tags", { tags: " " }, { tags: [] }],
    [
      "the order of endpoints, and a description",
      { endpoints: "192.0.2.2:1 192.0.2.1:1", description: "Shop in Europe" },
      { endpoints: ["192.0.2.2:1", "192.0.2.1:1"], description: "Shop in Europe" },
    ],
  ])("%s", (_, typed, body) => {
    expect(nodeUpdateOf(node, nodeTidy({ ...nodeDraft(node), ...typed }))).toEqual(body);
  });
});
