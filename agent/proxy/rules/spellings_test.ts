import assert from "node:assert/strict";
import { posix } from "node:path";
import { seededRandom } from "../../../gossip/random.ts";
import { HttpError } from "../http_error.ts";
import { HostRules } from "./host_rules.ts";
import { normalPath } from "./path.ts";
import { openRule, type PathRule } from "./path_rule.ts";

const RULES: Partial<PathRule>[] = [
  { path: "/", excluded: [{ path: "/part", match: "segments" }] },
  { path: "/desk", isRefused: true },
  { path: "/desk/open" },
  { path: "/a/b", isRefused: true },
  { path: "/api", stripPrefixes: ["/api"] },
];
/** The paths that the service must never serve under {@linkcode RULES}. */
const PROTECTED = /^\/(desk(?!\/open(\/|$))|a\/b)(\/|$)/;

const WORDS = ["desk", "desk", "open", "a", "b", "api", "x", "https:", "", "", ".", ".."];
const SEPARATORS = ["/", "/", "/", "/", "/", "//", "%2f", "%2F", "\\", "%5c", ";p/"];

/** Steps that applications take before they route by a path, each of which an application may skip. */
const STEPS: readonly ((path: string) => string)[] = [
  (path) => URL.parse(path, "http://a.test")?.pathname ?? path,
  (path) => path.replace(/;[^/]*/g, ""),
  unescape,
  (path) => path.replaceAll("\\", "/"),
  (path) => path.replace(/\/+/g, "/"),
  posix.normalize,
];

const rules = new HostRules<string>();
for (const rule of RULES) rules.add({ ...openRule("a.test"), ...rule }, "web");

/** Returns the path that the service receives, or undefined if the proxy rejects the request. */
function forwarded(sent: string): string | undefined {
  try {
    const path = normalPath(sent);
    const match = rules.match(path);
    return match?.guards.length === 0 ? rules.forwardedPath(match, { sent, path }) : undefined;
  } catch (error) {
    if (!(error instanceof HttpError)) throw error;
  }
}

Deno.test("the service gets the client's spelling only if it leaves no doubt", () => {
  for (const path of ["/300x200/https://b/a.jpg", "/x//y//", "/%7e%c3%a4%2f", "/desk/open//x", "/x//..y"]) {
    assert.equal(forwarded(path), path);
  }
  const changed = {
    "/api/x//y": "/x//y",
    "/api//x/desk": "/x/desk",
    "/%61pi/x//y": "/x/y",
    "//x/desk": "/x/desk",
    "/desk//open": "/desk/open",
    "/desk/%6fpen": "/desk/open",
    "/x//y/%2e/z": "/x/y/z",
    "/x//y%2f%252e%2fz": "/x/y%2F%252e%2Fz",
    "/x//y\\z": "/x/y%5Cz",
    "/x//\x85": "/x/%85",
  };
  for (const [sent, path] of Object.entries(changed)) assert.equal(forwarded(sent), path, sent);
  assert.equal(forwarded("/%70art//x"), undefined);
});

Deno.test("no spelling reaches a protected path, however the service reads it", () => {
  const random = seededRandom(11);
  const pick = (texts: readonly string[]) => texts[random.int(texts.length)];
  const escapeSome = (word: string) =>
    word.replace(/./g, (each) => random.int(10) === 0 ? `%${each.charCodeAt(0).toString(16)}` : each);
  let kept = 0;
  for (let round = 0; round < 10_000; round++) {
    let sent = `/${escapeSome(pick(WORDS))}`;
    for (let count = random.int(4); count > 0; count--) sent += pick(SEPARATORS) + escapeSome(pick(WORDS));
    const path = forwarded(sent);
    if (path === undefined) continue;
    if (path === sent && sent !== normalPath(sent)) kept++;
    let readings = new Set([path]);
    for (const step of STEPS) readings = readings.union(new Set(readings.values().map((each) => step(each))));
    for (const reading of readings) assert.doesNotMatch(reading, PROTECTED, `${sent} is read as ${reading}`);
  }
  assert.ok(kept > 500, `only ${kept} spellings were kept`);
});
