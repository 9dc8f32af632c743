/** E2B's SDK on an idle node. e2b_inside.ts makes the calls. */

import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { agentPid } from "../../e2e/support/residue.ts";
import { busyboxImage } from "../../support/images.ts";
import { BENCH_IMAGE, measureInside } from "../support/agent.ts";
import { setting } from "../support/setting.ts";
import type { Task } from "./e2b_inside.ts";
import { fillPool } from "./pool.ts";
import type { Row } from "./row.ts";
import type { Times } from "./turns.ts";

/** Default number of turns and sizes; overridden by ROUNDS, MEBIBYTES and FILES. */
const [ROUNDS, MEBIBYTES, FILES] = [11, 100, 10_000];
/** The greatest ratio to the time of a tenth of the input that still counts as linear growth. */
const LINEAR = 13;
const DOMAIN = "apps.test";
const SCRIPT = new URL("e2b_inside.ts", import.meta.url);
/** The SDK runs its commands with bash. */
const BASH = { "bin/bash": { content: '#!/bin/sh\nexec /bin/sh "$@"\n', mode: 0o755 } };

export async function measureE2b(): Promise<Row[]> {
  const [mebibytes, files] = [setting("MEBIBYTES", MEBIBYTES), setting("FILES", FILES)];
  await using agent = await LiveAgent.start({ flags: ["--cluster-base-url", DOMAIN] });
  await agent.ok("settings", "set", "e2b-hosts", "previews");
  await agent.load(busyboxImage({ layers: [BASH] }), BENCH_IMAGE);
  const plain = await agent.spawn(BENCH_IMAGE, "--mem", "64", "--cpu", "1", "--ports", "80:8080");
  await using _pool = await fillPool(agent, {
    name: "base",
    image: BENCH_IMAGE,
    size: 2,
    diskBytes: 1 << 30,
  });
  const task: Task = {
    count: setting("ROUNDS", ROUNDS),
    mebibytes,
    files,
    agentPid: agentPid(agent),
    plainHost: `${plain}.${DOMAIN}`,
  };
  const values = await measureInside<Times>(agent, SCRIPT, [JSON.stringify(task)]);
  const row = (title: string, [own, other]: [string, string], peer: string, target?: number): Row => (
    { title, own: values[own], peer, other: values[other], target }
  );
  const growth = (title: string, step: string) =>
    row(`E2B: ${title}`, [`whole ${step}`, `tenth ${step}`], "a tenth of that", LINEAR);
  return [
    row("E2B: create a sandbox, and get a first result", ["sdk result", "v1 result"], "`/v1`"),
    growth(`${mebibytes} MiB of a command's output`, "output"),
    growth(`write ${mebibytes} MiB`, "write"),
    growth(`read ${mebibytes} MiB`, "read"),
    growth(`write ${files.toLocaleString("en-US")} small files in one call`, "writeFiles"),
    growth("list them", "list"),
    row("E2B: a request of a preview", ["preview get", "route get"], "an ordinary route"),
    row("E2B: the agent's memory with stalled readers, MiB", ["stalled", "unstalled"], "before", 1.2),
  ];
}
