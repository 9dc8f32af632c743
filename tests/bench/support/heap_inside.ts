import { INSPECTOR_PORT } from "../../e2e/support/live_agent.ts";

/**
 * Triggers garbage collection in an agent with an inspector from within its network, and prints the remaining
 * JavaScript heap, the part of it that is machine code or bytecode, and external memory in bytes.
 */

/** Number of collections: objects released by finalizers are freed only by the next one. */
const COLLECTIONS = 3;

const [target] = await (await fetch(`http://127.0.0.1:${INSPECTOR_PORT}/json`)).json();
const socket = new WebSocket(target.webSocketDebuggerUrl);
const answers = new Map<number, (result: Record<string, { value: string }>) => void>();
socket.onmessage = ({ data }) => {
  const { id, result } = JSON.parse(data);
  answers.get(id)?.(result);
};
await new Promise((resolve) => socket.onopen = resolve);
let calls = 0;
const call = (method: string, params = {}) =>
  new Promise<Record<string, { value: string }>>((resolve) => {
    answers.set(++calls, resolve);
    socket.send(JSON.stringify({ id: calls, method, params }));
  });
await call("HeapProfiler.enable");
for (let i = 0; i < COLLECTIONS; i++) await call("HeapProfiler.collectGarbage");
await call("HeapProfiler.disable");
const expression = `JSON.stringify({
  code: process.getBuiltinModule("v8").getHeapSpaceStatistics()
    .filter((space) => /^(code|trusted)_/.test(space.space_name))
    .reduce((sum, space) => sum + space.space_used_size, 0),
  ...Deno.memoryUsage(),
})`;
console.log((await call("Runtime.evaluate", { expression })).result.value);
socket.close();
