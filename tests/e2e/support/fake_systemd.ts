import { removeIfEmpty } from "../../../runtime/containerd/shim_cgroup.ts";
import type { LiveAgent } from "./live_agent.ts";

/**
 * Lets an agent run as a service of a stand-in for systemd from its next start on. Returns a function that sets the state which
 * `systemctl is-system-running` reports. `stack` must be disposed of after the agent.
 */
export async function fakeSystemd(
  agent: LiveAgent,
  stack: AsyncDisposableStack,
  searchPath = agent.searchPath,
): Promise<(state: "running" | "stopping") => Promise<void>> {
  stack.defer(() => removeIfEmpty(`${agent.namespace}-shims`));
  const socket = `${agent.dir}/notify`;
  const systemd = Deno.listenDatagram({ transport: "unixpacket", path: socket });
  // Unread notifications would block an agent that starts many times. The reading fails when the socket is closed.
  const reading = Promise.allSettled([Array.fromAsync(systemd)]);
  stack.defer(async () => {
    systemd.close();
    await reading;
  });
  await Deno.mkdir(`${agent.dir}/bin`);
  const setSystemState = (state: string) =>
    Deno.writeTextFile(
      `${agent.dir}/bin/systemctl`,
      `#!/bin/sh\n[ "$1" = is-system-running ] && echo ${state}\n`,
      { mode: 0o755 },
    );
  await setSystemState("running");
  agent.wrapper = ["env", `NOTIFY_SOCKET=${socket}`, `PATH=${agent.dir}/bin:${searchPath}`];
  return setSystemState;
}
