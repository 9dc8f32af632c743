import { parseArgs } from "node:util";
import { GROUP_CANARIES, runGroupScenario } from "./register_group.ts";
import { runRegisterScenario } from "./register_scenario.ts";
import { REGISTER_CANARIES } from "./register_world.ts";

/** Simulates a volume and a group with successive seeds. Exits with 1 if a property is violated, and prints the seed. */
function main(args: readonly string[]): number {
  const { values } = parseArgs({
    args: [...args],
    options: {
      seed: { type: "string", default: String(Math.floor(Math.random() * 0x7fff_ffff)) },
      runs: { type: "string", default: "1" },
      snapshots: { type: "boolean" },
      canary: { type: "string" },
    },
  });
  const [first, runs] = [values.seed, values.runs].map(Number);
  const canary = REGISTER_CANARIES.find((each) => each === values.canary);
  const groupCanary = GROUP_CANARIES.find((each) => each === values.canary);
  for (let seed = first; seed < first + runs; seed++) {
    try {
      const group = runGroupScenario({ seed, canary: groupCanary });
      console.log(
        JSON.stringify({
          seed,
          ...runRegisterScenario({ seed, canary, hasSnapshots: values.snapshots }),
          group,
        }),
      );
    } catch (error) {
      console.error(error);
      console.error(`Seed ${seed} fails. See it again with --seed ${seed}`);
      return 1;
    }
  }
  return 0;
}

Deno.exit(main(Deno.args));
