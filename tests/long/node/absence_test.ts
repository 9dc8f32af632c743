import { MAX_UNATTENDED_MS } from "../../../agent/proxy/process/protocol.ts";
import { outlastAgent } from "../../e2e/support/agent_absence.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";

Deno.test("a single node serves for more than ten minutes without its agent", async () => {
  await using agent = await LiveAgent.start();
  await outlastAgent(agent, { awayMs: MAX_UNATTENDED_MS + 20_000 });
});
