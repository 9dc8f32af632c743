import assert from "node:assert/strict";
import { MAX_CONTENT_BYTES } from "../../agent/apps/core/limits.ts";
import { MAX_DEPTH, MAX_FILE_BYTES, MAX_VALUES } from "./limits.ts";
import { errorOf, readFiles } from "./testing.ts";

const SERVICE = "services:\n  a:\n    image: x\n";

Deno.test("aliases cannot make a Compose file larger than the limit", async () => {
  const names = "abcdefg".split("");
  const anchors = names.map((name, index) =>
    `x-${name}: &${name} [${Array(10).fill(index === 0 ? "x" : `*${names[index - 1]}`).join(", ")}]\n`
  );
  const error = await errorOf(`${anchors.join("")}${SERVICE}    labels: {l: *g}`);
  assert.match(
    error,
    new RegExp(`services\\.a\\.labels\\.l.*: the file has more than ${MAX_VALUES} values$`),
  );
  assert.match(
    await errorOf(`${SERVICE}    labels: &l {l: *l}`),
    new RegExp(`it is nested more than ${MAX_DEPTH} levels deep, or contains itself$`),
  );
});

Deno.test("files that are too large, too deep, or no YAML are refused", async () => {
  for (
    const [content, reason] of [
      [`${SERVICE}    command: ${"x".repeat(10 << 20)}`, `it has more than ${MAX_FILE_BYTES} bytes`],
      [`${SERVICE}    command: ${"[".repeat(20_000)}`, "it is nested too deeply"],
      [new Uint8Array(1000).map((_, index) => index * 37), "the file has a NUL character"],
      ["<html><body>", "it must be a mapping with the key services"],
      ["a: [", "Cannot parse the file as YAML"],
    ] as const
  ) assert.ok((await errorOf({ "compose.yaml": content })).includes(reason), reason);
});

Deno.test("variables cannot make Compose files larger than the limit", async () => {
  const files = {
    "compose.yaml": `${SERVICE}    command: [${"$BIG,".repeat(200)}]`,
    ".env": `BIG=${"x".repeat(100_000)}`,
  };
  assert.match(
    await errorOf(files),
    /services\.a\.command\[\d+\]: the variables make the files longer than 8388608/,
  );
});

Deno.test("the number of files and services is limited", async () => {
  const many = (count: number, text: (index: number) => string) =>
    Array.from({ length: count }, (_, i) => text(i));
  const chain = many(40, (index) => `a${index + 1}: {extends: a${index}}`);
  assert.match(
    await errorOf(`services: {a0: {image: x}, ${chain.join(", ")}}`),
    /more than 32 services extend each other in a row$/,
  );
  const services = many(129, (index) => `a${index}: {image: x}`);
  assert.match(
    await errorOf(`services: {${services.join(", ")}}`),
    /services: there are more than 128 services$/,
  );
  const included = many(101, (index) => `i${index}.yaml`);
  const files = Object.fromEntries(
    included.map((name, index) => [name, `services: {s${index}: {image: x}}`]),
  );
  assert.match(
    await errorOf({ ...files, "compose.yaml": `include: [${included.join(", ")}]` }),
    /include\[99\]: Cannot read "i99\.yaml": there are more than 100 files$/,
  );
});

Deno.test("a read-only path that is too large for a record becomes an image", async () => {
  const volumes = (...list: string[]) => `services: {a: {image: x, volumes: ${JSON.stringify(list)}}}`;
  const large = "x".repeat(MAX_CONTENT_BYTES);
  const many = Object.fromEntries(Array.from({ length: 1_016 }, (_, index) => [`many/${index}`, ""]));
  const text = volumes("./large:/large:ro", "./many:/many:ro");
  const { copies } = await readFiles({ "compose.yaml": text, "large/x": large, ...many });
  assert.deepEqual(copies.mounts.map(({ mount }) => mount?.type), ["image", "image"]);
  const mounted = await readFiles({ "compose.yaml": volumes("./x:/x"), x: `${large}x` });
  assert.deepEqual(mounted.copies.mounts.map(({ seeded }) => seeded?.volume), ["shop.x"]);
  const tooLarge = {
    "compose.yaml": "{services: {a: {image: x, configs: [x]}}, configs: {x: {file: ./x}}}",
    x: `${large}x`,
  };
  assert.match(
    await errorOf(tooLarge),
    new RegExp(`Cannot read "\\./x": it has more than ${MAX_CONTENT_BYTES} bytes$`),
  );
  const files = Object.fromEntries(
    Array.from({ length: 7 }, (_, index) => [`f${index}`, `${index}${large.slice(1)}`]),
  );
  const all = Object.keys(files).map((name) => `./${name}:/${name}`);
  assert.match(
    await errorOf({ "compose.yaml": volumes(...all), ...files }),
    /the files of the application have more than 3145728 bytes$/,
  );
});
