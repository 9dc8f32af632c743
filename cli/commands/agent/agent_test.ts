import assert from "node:assert/strict";
import { agentLog } from "./agent.ts";

Deno.test("the agent's log has one line per message, with escaped line ends", () => {
  const lines: string[] = [];
  const write = (line: Uint8Array) => void lines.push(new TextDecoder().decode(line));
  agentLog({ level: "info", format: "text", write }).warn("pulled", {
    a: "x\ny",
    error: new Error("e"),
    n: 1n,
  });
  agentLog({ level: "info", format: "json", write }).info("m", { a: 1 });
  agentLog({ level: "error", format: "text", write }).info("dropped");
  assert.deepEqual(lines.map((line) => line.replace(/\d{4}-\d\d-\d\dT[\d:.]{12}Z/, "TIME")), [
    'TIME warn  pulled a="x\\ny" error=e n=1\n',
    '{"time":"TIME","level":"info","message":"m","a":1}\n',
  ]);
});
