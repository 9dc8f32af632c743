import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import { type CliWorld, runCli } from "../../../cli/testing/run_cli.ts";

/**
 * Runs a command as if it were killed at a step, which is an API call or a piece of output, counted from 1. Its connections break, and it
 * gets no new ones with which to clean up. Returns false if the command has fewer steps.
 */
export async function runKilled(
  args: string[],
  { step, port, world }: { step: number; port: number; world: CliWorld },
): Promise<boolean> {
  const sockets: Socket[] = [];
  let steps = 0;
  const cut = () => sockets.splice(0).forEach((socket) => socket.destroy());
  const relay = createServer({ noDelay: true }, (client) => {
    if (steps >= step) return void client.destroy();
    const agent = connect({ port, host: "127.0.0.1", noDelay: true });
    sockets.push(client.on("error", () => agent.destroy()), agent.on("error", () => client.destroy()));
    client.pipe(agent).pipe(client);
  }).listen(0, "127.0.0.1");
  await once(relay, "listening");
  const env = { ...world.env, HYPERCORE_API: `127.0.0.1:${(relay.address() as AddressInfo).port}` };
  const count = () => void (++steps === step && cut());
  try {
    await runCli(args, { ...world, env, onCall: count, onOut: count, onErr: count });
    return steps >= step;
  } finally {
    cut();
    await once(relay.close(), "close");
  }
}
