import assert from "node:assert/strict";
import { plainLine, searchPattern } from "./log_text.ts";

Deno.test("a plain line has no escapes, and all of the text", () => {
  const cases = [
    ["\x1b[38:5:196mred\x1b(B\x1b[m", "red"],
    ["\x1b[2 q\x1b[>4;2m\x1b7\x1b=a\tb\x1b8", "a\tb"],
    ["\x1b]0;title\x07\x1b]8;;http://example.com\x1b\\link\x1b]8;;\x1b\\", "link"],
    ["\x1b]never ended", "never ended"],
    ["\x00bell\x07\x08\x7f\x9b\x1b", "bell"],
    ["\rfailed\r\x1b[K\rretrying\r", "failed\nretrying"],
  ];
  for (const [line, plain] of cases) assert.equal(plainLine(line), plain);
});

Deno.test("every printable character is searched literally", () => {
  const characters = Array.from({ length: 95 }, (_, at) => String.fromCharCode(32 + at));
  for (const wanted of characters) {
    const found = characters.filter((each) => searchPattern(wanted).test(each));
    assert.deepEqual(found, characters.filter((each) => each.toLowerCase() === wanted.toLowerCase()));
  }
});
