/** The node that receives input beyond the limits. It requires tokens, because some limits apply to them. */

import assert from "node:assert/strict";
import { startNodes, type TestNode } from "../cluster/nodes.ts";
import type { Call } from "./limit.ts";

/** The token in the node's data directory. */
export const ADMIN = "the-token-in-the-data-dir";

export async function startNode(): Promise<TestNode> {
  const { nodes } = await startNodes(["n1"], () => ({ isEnrolled: true, parts: { token: ADMIN } }));
  return nodes[0];
}

/** Calls a method of the API that must succeed. */
export async function call(
  { running }: TestNode,
  { method, body }: Call,
): Promise<Record<string, unknown>> {
  const response = await fetch(`http://127.0.0.1:${running.apiAddress.port}/${method}`, {
    method: "POST",
    headers: { "content-type": "application/json", "authorization": `Bearer ${ADMIN}` },
    body: JSON.stringify(body),
  });
  const answer = await response.json();
  assert.ok(response.ok, answer.message);
  return answer;
}
