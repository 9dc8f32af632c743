import { type Steps, TrustCluster } from "./trust_cluster.ts";

/**
 * Plays the actors of docs/trust.md. Each file trust/SUBJECT_steps.ts has the steps of one subject, and all share one cluster.
 * A step first shows that its action works where it is allowed. `HYPERCORE_STEPS=SUBJECT,…` runs only those subjects.
 */

const DIRECTORY = new URL("./", import.meta.url);
const SUFFIX = "_steps.ts";

const subjects = Deno.env.get("HYPERCORE_STEPS")?.split(",") ??
  [...Deno.readDirSync(DIRECTORY)].filter(({ name }) => name.endsWith(SUFFIX))
    .map(({ name }) => name.slice(0, -SUFFIX.length)).sort();
const modules: { steps: Steps }[] = await Promise.all(
  subjects.map((subject) => import(`${DIRECTORY}${subject}${SUFFIX}`)),
);

Deno.test("three agents serve a workload, and each client as far as it is trusted", async (test) => {
  await using trust = await TrustCluster.start();
  for (const [i, { steps }] of modules.entries()) await test.step(subjects[i], (test) => steps(test, trust));
});
