/** Sends input that exceeds a limit to a test node, and checks the rejection. */

import assert from "node:assert/strict";
import { runCli } from "../../cli/testing/run_cli.ts";
import type { TestNode } from "../cluster/nodes.ts";
import type { Input, Limit } from "./limit.ts";
import { ADMIN } from "./node.ts";

/** Returns the inputs at ten times a limit. For a limit on what accumulates, fills the node and returns one more. */
export async function excessOf({ value, inputs, fill }: Limit, node: TestNode): Promise<Input[]> {
  return fill === undefined ? inputs?.(10 * value) ?? [] : [await fill(node, value)];
}

/** Prepares an input. The result sends it, and asserts that the error names the limit. */
export async function prepareRejection(
  input: Input,
  { limit, node }: { limit: Limit; node: TestNode },
): Promise<() => Promise<void>> {
  const send = "args" in input ? await prepareCommand(input, node) : prepareRequest(input, node);
  return async () => {
    const error = await send();
    assert.match(
      error,
      limit.error ?? new RegExp(`\\b${limit.value}\\b`),
      `${limit.what}: ${error.slice(0, 300)}`,
    );
    assert.doesNotMatch(error, /internal/i);
  };
}

async function prepareCommand(
  { args, files }: Extract<Input, { args: string[] }>,
  { dataDir, running }: TestNode,
): Promise<() => Promise<string>> {
  const cwd = `${await Deno.makeTempDir({ dir: dataDir })}/shop`;
  await Deno.mkdir(cwd);
  for (const [name, text] of Object.entries(files)) await Deno.writeTextFile(`${cwd}/${name}`, text);
  const env = { HYPERCORE_API: `127.0.0.1:${running.apiAddress.port}`, HYPERCORE_TOKEN: ADMIN };
  return async () => {
    const { code, err } = await runCli(args, { cwd, env });
    assert.notEqual(code, 0);
    return err;
  };
}

function prepareRequest(
  input: Exclude<Input, { args: string[] }>,
  { running }: TestNode,
): () => Promise<string> {
  const { path, type, bytes, encoding } = "path" in input ? input : {
    path: `/${input.method}`,
    type: "application/json",
    bytes: new TextEncoder().encode(JSON.stringify(input.body)),
    encoding: undefined,
  };
  const headers = new Headers({ "content-type": type });
  if (encoding) {
    headers.set(type.includes("connect") ? "connect-content-encoding" : "content-encoding", encoding);
  }
  headers.set("authorization", `Bearer ${"token" in input ? input.token : ADMIN}`);
  const { port } = path === "/spawn" ? running.httpAddress : running.apiAddress;
  return async () => {
    const response = await fetch(`http://127.0.0.1:${port}${path}`, { method: "POST", headers, body: bytes });
    const text = await response.text();
    // A stream reports its error in the body, after the status 200. gRPC-Web encodes the spaces.
    assert.ok(!response.ok || /"error"|grpc-status: ?[1-9]/.test(text), text.slice(0, 300));
    return text.replaceAll("%20", " ");
  };
}
