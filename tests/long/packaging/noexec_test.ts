import assert from "node:assert/strict";
import { busyboxImage } from "../../support/images.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";

Deno.test("workloads start if /run and a mounted folder are noexec, as systemd makes them", async () => {
  await using agent = await LiveAgent.prepare();
  const directory = `${agent.dir}/folder`;
  for (const dir of [agent.stateDir, directory]) await Deno.mkdir(dir, { mode: 0o711 });
  await agent.host.run("mount", "-t", "tmpfs", "-o", "nosuid,nodev,noexec,mode=711", "tmpfs", agent.stateDir);
  await agent.host.run("mount", "--bind", "-o", "noexec", directory, directory);
  agent.flags = ["--allow-mount", directory];
  await agent.run();
  await agent.load(busyboxImage(), "box:1");
  const mount = `type=bind,source=${directory},target=/folder`;
  const id = await agent.spawn("box:1", "--mem", "64", "--mount", mount);
  assert.match(await agent.ok("exec", id, "grep", " /folder ", "/proc/mounts"), /noexec/);
});
