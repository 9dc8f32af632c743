import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { encodeFields, HpackDecoder } from "./hpack.ts";

const LIMITS = { maxHeaders: 6, maxHeadBytes: 1000 };

Deno.test("HPACK decodes the example of RFC 7541, appendix C.6, with a small table", () => {
  const decoder = new HpackDecoder(LIMITS);
  const decode = (hex: string) => decoder.decode(Buffer.from(hex, "hex"));
  const rest = [
    ["cache-control", "private"],
    ["date", "Mon, 21 Oct 2013 20:13:21 GMT"],
    ["location", "https://www.example.com"],
  ];
  const resize = "3fe101"; // 256 bytes, so that entries are evicted
  assert.deepEqual(
    decode(
      `${resize}488264025885aec3771a4b6196d07abe941054d444a8200595040b8166e082a62d1bff6e919d29ad171863c78f0b97c8e9ae82ae43d3`,
    ),
    [[":status", "302"], ...rest],
  );
  assert.deepEqual(decode("4883640effc1c0bf"), [[":status", "307"], ...rest]);
  assert.deepEqual(
    decode(
      "88c16196d07abe941054d444a8200595040b8166e084a62d1bffc05a839bd9ab77ad94e7821dd7f2e6c7b335dfdfcd5b3960d5af27087f3672c1ab270fb5291f9587316065c003ed4ee5b1063d5007",
    ),
    [
      [":status", "200"],
      ["cache-control", "private"],
      ["date", "Mon, 21 Oct 2013 20:13:22 GMT"],
      ["location", "https://www.example.com"],
      ["content-encoding", "gzip"],
      ["set-cookie", "foo=ASDJKHQKBZXOQWEOPIUAXQWEOIU; max-age=3600; version=1"],
    ],
  );
});

Deno.test("encoded header fields are decoded unchanged, within the limits", () => {
  const decoder = new HpackDecoder(LIMITS);
  const fields = [
    [":method", "POST"],
    [":path", "/" + "x".repeat(700)],
    ["cookie", ""],
    ["x-\xe9", "\xff"],
  ] as const;
  assert.deepEqual(decoder.decode(encodeFields(fields)), fields);
  assert.equal(decoder.decode(encodeFields([...fields, ["a", "y".repeat(300)]])), undefined);
  assert.equal(decoder.decode(encodeFields(Array(7).fill(["a", "b"]))), undefined);
  assert.deepEqual(decoder.decode(encodeFields(fields)), fields);
});
