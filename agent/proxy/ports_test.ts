import assert from "node:assert/strict";
import { until } from "../../tests/support/until.ts";
import { PortChecks } from "./ports.ts";

Deno.test("the check of a port that stays in use is not retried again", async () => {
  const bindHosts = ["127.0.0.1"];
  const checks = new PortChecks();
  const holder = Deno.listen({ hostname: bindHosts[0], port: 0 });
  const port = { hostPort: holder.addr.port, protocol: "tcp" } as const;
  const taken = "the port is taken by another program";
  assert.equal(await checks.problem(port, bindHosts), taken);
  const again = checks.problem(port, bindHosts);
  // A retry would follow after a longer timer than this one.
  const late = new Promise((resolve) => setTimeout(resolve, 0, "late"));
  assert.equal(await Promise.race([again, late]), taken);
  holder.close();
  // A process that a parallel test is starting has a copy of the socket until its exec.
  await until("the port is free", async () => await checks.problem(port, bindHosts) === undefined);
});
