import assert from "node:assert/strict";
import { runCli } from "../../cli/testing/run_cli.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { startNodes, type TestNode, untilRecordsAgree } from "./nodes.ts";

const VARIABLES = 160;

/** Records the variables of each container that these nodes create, by its image. */
function variablesOn(nodes: readonly TestNode[]): Map<string, readonly string[]> {
  const variables = new Map<string, readonly string[]>();
  for (const { engine } of nodes) {
    engine.onExec = withoutShell();
    const create = engine.create.bind(engine);
    engine.create = (spec, options) => {
      variables.set(spec.image, spec.env?.filter((entry) => entry.startsWith("SETTING_")) ?? []);
      return create(spec, options);
    };
  }
  return variables;
}

interface SharedVariables {
  /** Number of services. */
  count: number;
  fileBytes: number;
  /** Backs up the cluster of `lost`, and recovers it on `empty`. */
  recover: (lost: TestNode, empty: TestNode) => Promise<void>;
}

/** Deploys, updates, rolls back and recovers an application whose services share an `env_file`. */
export async function shareVariables(
  { count, fileBytes, recover }: SharedVariables,
): Promise<void> {
  const envFile = (version: number): string[] =>
    Array.from(
      { length: VARIABLES },
      (_, at) => `SETTING_${at}=`.padEnd(fileBytes / VARIABLES, `${version}`),
    );
  const assertAllHave = (variables: Map<string, readonly string[]>, version: number): void => {
    assert.equal(variables.size, count);
    for (const env of variables.values()) assert.deepEqual(env.toSorted(), envFile(version).sort());
    variables.clear();
  };
  await using cluster = await startNodes(["n1", "n2"]);
  const { nodes } = cluster;
  const [n1, n2] = nodes;
  const variables = variablesOn(nodes);
  const cwd = `${n1.dataDir}/shop`;
  const env = { HYPERCORE_API: `127.0.0.1:${n1.running.apiAddress.port}`, HYPERCORE_DATA_DIR: n1.dataDir };
  const cli = async (line: string) => {
    const { code, err } = await runCli(line.split(" "), { cwd, env });
    assert.equal(code, 0, `${line}: ${err}`);
  };
  const services = Object.fromEntries(Array.from({ length: count }, (_, at) => [
    `s${at}`,
    { image: `s${at}:1`, env_file: "shared.env", healthcheck: { test: ["CMD", "true"] } },
  ]));
  await Deno.mkdir(cwd);
  await Deno.writeTextFile(`${cwd}/compose.yaml`, JSON.stringify({ services }));
  for (const version of [1, 2]) {
    await Deno.writeTextFile(`${cwd}/shared.env`, envFile(version).join("\n"));
    await cli("up");
    assertAllHave(variables, version);
  }
  await cli("rollback shop");
  assertAllHave(variables, 1);
  await untilRecordsAgree(nodes);

  await using recovered = await startNodes(["n3"]);
  const started = variablesOn(recovered.nodes);
  await recover(n2, recovered.nodes[0]);
  await until("all services run again", () => started.size === count);
  assertAllHave(started, 1);
}
