import { DashboardService } from "../../../proto/gen/hypercore/v1/dashboard_pb.ts";
import { apiError, apiUrl, CALL_TIMEOUT_MS, connectApi } from "../../client/mod.ts";
import { openTunnel } from "./dashboard_tunnel.ts";
import { exitCode } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { isLoopback } from "../../parse/host_port.ts";

/**
 * Runs `hypercore dashboard`. Prints a login link for a browser. If the agent is on another machine or uses TLS, this process acts
 * as a local proxy to the dashboard until it is interrupted.
 */
export async function dashboard(options: ClientOptions, io: Io): Promise<number> {
  const api = connectApi(options, io);
  const login = await api.client(DashboardService).createLogin({}, { timeoutMs: CALL_TIMEOUT_MS })
    .catch((error) => {
      throw apiError("Cannot open the dashboard", api, error);
    });
  if (isLoopback(apiUrl(options).hostname) && !login.hasTls) {
    const code = login.code === "" ? "" : `#login=${login.code}`;
    await io.out(`http://127.0.0.1:${login.port}/${code}\n`);
    return exitCode.ok;
  }
  using interrupt = untilInterrupted(io);
  await using tunnel = await openTunnel(api);
  await io.out(`${tunnel.link}\n`);
  await io.err(`This is the dashboard of ${api.address}, until you press Ctrl-C.\n`);
  await new Promise((resolve) => interrupt.signal.addEventListener("abort", resolve, { once: true }));
  return exitCode.ok;
}
