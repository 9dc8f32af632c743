import type { AgentConfig } from "../../../agent/config.ts";
import { agentConfig } from "./config.ts";
import type { AgentOptions } from "./mod.ts";
import { disableCoreDumps } from "./core_dumps.ts";
import { exitCode } from "../../exit.ts";
import { SHUTDOWN_TIMEOUT_SECONDS } from "../install/layout.ts";
import type { Io } from "../../io.ts";
import { agentLog } from "./log.ts";
import { hideSecretArguments } from "../../process_arguments.ts";
import { envName } from "../../options/settings.ts";
import { extendTimeout, isSystemStopping, notifyFailure, notifyReady } from "./systemd.ts";
import { versionInfo } from "../../version.ts";
import { trustMachineAuthorities } from "../../../runtime/deno/machine_authorities.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";

/**
 * Runs `hypercore agent`. The first SIGINT or SIGTERM stops it gracefully, the second immediately; SIGHUP reloads the policy.
 */
export async function agent(address: string | undefined, options: AgentOptions, io: Io): Promise<number> {
  const config = agentConfig(address, options, Deno.hostname(), io.readTextFile);
  const log = stderrLog(config);
  if (!hideSecretArguments(Deno.args)) {
    log.warn("the process list shows a key or token of this command line; --encrypt @FILE keeps it out");
  }
  try {
    disableCoreDumps();
  } catch (error) {
    log.warn("a core file of the agent would contain its keys", { error: reasonOf(error) });
  }
  // containerd and its shims would inherit these secrets, and can dump core.
  for (const flag of ["encrypt", "join", "token"]) Deno.env.delete(envName(flag));
  const notifySocket = io.env("NOTIFY_SOCKET");
  // Child processes such as containerd must not inherit the variable, because they would notify systemd too.
  Deno.env.delete("NOTIFY_SOCKET");
  trustMachineAuthorities();
  // Imported after the configuration has been validated.
  const { runAgent } = await import("../../../agent/agent.ts");
  const stopping = new AbortController();
  const stops = (["SIGINT", "SIGTERM"] as const).map((name) =>
    io.onSignal(name, () => {
      if (stopping.signal.aborted) Deno.exit(exitCode.failed);
      log.info("stopping", { signal: name });
      stopping.abort();
    })
  );
  // Registered before the agent starts, because an unhandled SIGHUP ends the process.
  const reloads = new Set<() => void>();
  stops.push(io.onSignal("SIGHUP", () => {
    for (const reload of reloads) reload();
  }));
  let notifying = Promise.resolve();
  try {
    await runAgent(config, {
      signal: stopping.signal,
      log,
      version: versionInfo().version,
      onRuntimeResult(failure) {
        notifying = notifying.then(() => notifyFailure(notifySocket, failure))
          .catch((error) => log.warn("cannot notify systemd", { error: reasonOf(error) }));
      },
      async onReady() {
        await notifying; // `install` reads the status as soon as the service has started
        await notifyReady(notifySocket);
        await io.onReady?.().catch((error) => {
          log.warn("cannot store compiled code, so that the next start takes longer", {
            error: reasonOf(error),
          });
        });
      },
      isService: notifySocket !== undefined,
      async isMachineStopping() {
        if (notifySocket === undefined || !await isSystemStopping()) return false;
        await extendTimeout(notifySocket, SHUTDOWN_TIMEOUT_SECONDS);
        return true;
      },
      onReload(listener) {
        reloads.add(listener);
        return () => reloads.delete(listener);
      },
    });
    return exitCode.ok;
  } catch (error) {
    log.error("the agent failed", { error: reasonOf(error) });
    return exitCode.failed;
  } finally {
    for (const stop of stops) stop();
  }
}

/** Runs `hypercore agent --stop-workloads`. */
export async function stopWorkloads(options: AgentOptions, io: Io): Promise<number> {
  const config = agentConfig(undefined, options, Deno.hostname(), io.readTextFile);
  const log = stderrLog(config);
  const { stopLeftWorkloads } = await import("../../../agent/agent.ts");
  try {
    await stopLeftWorkloads(config, log);
    return exitCode.ok;
  } catch (error) {
    log.error("cannot stop the workloads", { error: reasonOf(error) });
    return exitCode.failed;
  }
}

function stderrLog({ logLevel, logFormat }: AgentConfig) {
  return agentLog({ level: logLevel, format: logFormat, write: (line) => Deno.stderr.writeSync(line) });
}
