/**
 * `make test-long NAME=tutorial`: follows docs/tutorial.md as a reader on a LAN, and as one with rented servers. Each command must succeed, and print
 * the lines that the page shows. The test prints what they have printed. `HYPERCORE_STEPS=LAN` or `rented` selects a reader.
 * machines.ts has the stand-ins. tests/machine runs `install` and `uninstall` with a real systemd.
 *
 * @module
 */
import assert from "node:assert/strict";
import { TestLan } from "../../support/lan.ts";
import { until } from "../../support/until.ts";
import type { Outcome } from "../../e2e/support/live_agent.ts";
import { isWhole, step } from "../../e2e/support/live_cluster.ts";
import { volumesOn } from "../../e2e/support/mirrored_volumes.ts";
import { Machines } from "./machines.ts";
import { type Example, missingLines, Page } from "./page.ts";

const DOMAIN = "counter.example.org";
const NODES = [0, 1, 2];

/** What the steps share. */
interface Reader {
  page: Page;
  machines: Machines;
  isOnLan: boolean;
  /** Lines of the page that their commands have not printed. */
  missing: string[];
}

for (const isOnLan of [true, false]) {
  const name = `a reader ${isOnLan ? "on a LAN" : "with rented servers"} completes the tutorial`;
  Deno.test(name, { ignore: !name.includes(Deno.env.get("HYPERCORE_STEPS") ?? "") }, async (t) => {
    await using machines = await Machines.create();
    const page = new Page((text) =>
      text.replaceAll("10.0.0.", "10.77.0.").replace("./hypercore", "hypercore")
    );
    const reader: Reader = { page, machines, isOnLan, missing: [] };
    for (const take of [formCluster, deploy, loseNode, cleanUp]) {
      await step(t, take.name, () =>
        take(reader).catch((cause) => {
          throw new Error(`${cause.message}\n${machines.logs()}`, { cause });
        }));
    }
    assert.deepEqual([page.rest, reader.missing], [[], []]);
  });
}

async function formCluster(reader: Reader): Promise<void> {
  const { page, machines, isOnLan } = reader;
  const [onLan, rented] = [page.next("install --floating-address"), page.next("install")];
  await machines.point(DOMAIN, isOnLan ? [onLan.command.split(" ").at(-1)!] : NODES.map(TestLan.address));
  await follow(
    reader,
    isOnLan ? onLan : rented,
    (command) => machines.startWhenInstalled(0, machines.administer(0, command)),
  );
  for (const index of [1, 2]) {
    await follow(
      reader,
      page.next("node add"),
      (command) => machines.startWhenInstalled(index, machines.run(0, command, index)),
    );
  }
  await follow(reader, page.next("node list"), (command) => machines.run(0, command));
}

async function deploy(reader: Reader): Promise<void> {
  const { page, machines } = reader, first = machines.agent(0);
  await machines.save("compose.yaml", page.composeFile);
  const output = await follow(reader, page.next("up"), (command) => machines.confirm(0, command));
  assert.doesNotMatch(output, /^note: (?!volume counter_data will be stored on )/m);
  await until("the volume is in sync", async () => {
    const [{ copies = [] }] = await volumesOn(first);
    return copies.filter(({ state }) => state === "in sync").length === 3;
  });
  await until("the certificate is there", async () => / ok$/m.test(await first.ok("certificates")));
  for (const part of ["ps", "volume list", "certificates"]) {
    await follow(reader, page.next(part), (command) => machines.run(0, command));
  }
  await visit(reader);
  await visit(reader);
}

async function loseNode(reader: Reader): Promise<void> {
  const { page, machines } = reader;
  const { node } = (await machines.agent(0).list()).find(({ name }) => name === "counter/db.1")!;
  const dead = NODES.find((index) => machines.agent(index).name === node)!;
  const switchOn = await machines.pullPlug(dead), startMs = performance.now();
  await visit(reader);
  console.log(`${node} lost its power ${Math.round((performance.now() - startMs) / 1000)} s ago`);
  const survivor = dead === 0 ? 1 : 0;
  await until(
    "the incident is over",
    async () => / to [\d:]+ UTC/.test(await machines.agent(survivor).ok("apps", "counter")),
  );
  await follow(reader, page.next("apps counter"), (command) => machines.run(survivor, command));
  await switchOn();
  await isWhole(NODES.map((index) => machines.agent(index)));
}

async function cleanUp(reader: Reader): Promise<void> {
  const { page, machines } = reader;
  await follow(reader, page.next("remove"), (command) => machines.run(0, command));
  assert.deepEqual(await volumesOn(machines.agent(0)), []);
  // The machines share their kernel and the directories of the test, so nothing of theirs is really removed.
  const uninstall = page.next("uninstall"), removal = page.next("rm -r");
  for (const index of NODES) {
    await follow(reader, uninstall, (command) => machines.administer(index, `${command} --dry-run`));
  }
  assert.equal(removal.command, "rm -r /var/lib/hypercore /etc/default/hypercore");
}

/** Runs the next command on the reader's computer. Its count must not be lower than the page's. */
async function visit(reader: Reader): Promise<void> {
  const example = reader.page.next("curl");
  // On a terminal, curl shows no progress.
  const output = await follow(
    reader,
    example,
    (command) => reader.machines.visit(`${command} --no-progress-meter`),
  );
  // A request is also counted if its answer is lost, and curl repeats it.
  const [count, least] = [output, example.lines[0]].map((text) =>
    Number(/visitor number (\d+)/.exec(text)?.[1])
  );
  assert(count >= least, output);
}

/** Runs the command of an example, which must succeed, and compares its output with the page. Returns the output. */
async function follow(
  { missing }: Reader,
  example: Example,
  run: (command: string) => Promise<Outcome>,
): Promise<string> {
  const { code, out } = await run(example.command);
  console.log(`$ ${example.command}\n${out}`.trimEnd());
  assert.equal(code, 0, out);
  missing.push(...missingLines(example, out));
  return out;
}
