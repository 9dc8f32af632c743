import assert from "node:assert/strict";
import { globSync } from "node:fs";
import { readRegister } from "./support/registers.ts";

const ROOT = new URL("../", import.meta.url).pathname;
const UNITS: Record<string, number> = {
  "": 1,
  B: 1,
  KiB: 1 << 10,
  MiB: 1 << 20,
  ms: 1,
  s: 1_000,
  min: 60_000,
  h: 3_600_000,
};

/** An entry of limits.yaml, whose head explains the fields. */
interface Bound {
  name: string;
  file: string;
  value: string;
  metric?: string;
  test: string;
  testFile: string;
}

const FIELDS = /^name file value (metric )?test testFile$/;

/** Returns the number for a value of the register, in bytes or milliseconds if it has a unit. */
function amountOf(value: string): number {
  const [, number, unit] = /^([\d,]+) ?(\w*)$/.exec(value) ?? [];
  assert.ok(unit in UNITS, `"${value}" is not a number with a known unit`);
  return Number(number.replaceAll(",", "")) * UNITS[unit];
}

/** Returns the value of a constant of a file: an export, a property of an exported object, or private. */
async function valueOf(name: string, file: string): Promise<unknown> {
  const module: Record<string, unknown> = await import(`${ROOT}${file}`);
  for (const each of [module, ...Object.values(module)]) {
    if (typeof each === "object" && each !== null && name in each) {
      return (each as Record<string, unknown>)[name];
    }
  }
  const own = new RegExp(`^const ${name} = ([\\d_]+);$`, "m").exec(Deno.readTextFileSync(`${ROOT}${file}`));
  return own === null ? undefined : Number(own[1].replaceAll("_", ""));
}

/** Returns the names of all registered metrics, from the source files. */
function metricNames(): Set<string> {
  const names = new Set<string>();
  for (const file of globSync(["agent/**/{*metrics,mod}.ts", "gossip/{*metrics,mod}.ts"], { cwd: ROOT })) {
    const text = Deno.readTextFileSync(`${ROOT}${file}`);
    for (const [, found] of text.matchAll(/"((?:hypercore|ibrl)_\w+)"/g)) names.add(found);
    if (!file.startsWith("gossip/")) continue;
    for (const [, found] of text.matchAll(/"(\w+_total)"/g)) names.add(`hypercore_gossip_${found}`);
  }
  return names;
}

Deno.test("rule 8: the register of bounds matches code, metrics and tests", async () => {
  const all = readRegister<Bound>("tests/limits.yaml");
  assert.ok(all.length > 100, `${all.length}`);
  const metrics = metricNames();
  for (const bound of all) {
    const { name, value, file, metric, test, testFile } = bound;
    assert.match(
      Object.keys(bound).join(" "),
      FIELDS,
      `${name} has other fields than the register's head lists`,
    );
    assert.equal(await valueOf(name, file), amountOf(value), `${name} in ${file}`);
    assert.ok(metric === undefined || metrics.has(metric), `${name}: ${metric}`);
    const tests = Deno.readTextFileSync(`${ROOT}${testFile}`);
    assert.ok(
      tests.includes(`Deno.test("${test}"`) || tests.includes(`Deno.test(\`${test}`),
      `${testFile}: ${test}`,
    );
  }
});
