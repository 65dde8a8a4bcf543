import { expect, it } from "vitest";
import { textDecode } from "./text";

it.each([
  { name: "UTF-8", mark: [0xef, 0xbb, 0xbf], body: [0x7b, 0xc3, 0xa9] },
  { name: "UTF-16LE", mark: [0xff, 0xfe], body: [0x7b, 0, 0xe9, 0] },
  { name: "UTF-16BE", mark: [0xfe, 0xff], body: [0, 0x7b, 0, 0xe9] },
])("decodes $name with and without a byte-order mark", ({ mark, body }) => {
  expect(textDecode(Uint8Array.from(body))).toBe("{é");
  expect(textDecode(Uint8Array.from([...mark, ...body]))).toBe("{é");
});
